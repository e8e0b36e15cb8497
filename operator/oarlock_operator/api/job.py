"""`spec.job`: settings for the pods of the Jobs that take, find, delete and restore backups."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from .base import Model, Quantity
from .pod import Open, SecretName, Texts, Variable


class JobResources(Model):
    requests: Annotated[dict[str, Quantity] | None, Field(max_length=16, description="What is reserved.")] = None
    limits: Annotated[dict[str, Quantity] | None, Field(max_length=16, description="Upper limits.")] = None


class JobSettings(Model):
    resources: Annotated[
        JobResources | None,
        Field(
            description="Compute resources of the container. They replace the defaults as a whole (requests of 200m "
            "CPU and 128Mi, limits of 500m and 384Mi); {} leaves them to a LimitRange."
        ),
    ] = None
    labels: Annotated[
        Texts | None, Field(max_length=64, description="More labels of the pod. The operator's own take precedence.")
    ] = None
    annotations: Annotated[Texts | None, Field(max_length=64, description="Annotations of the pod.")] = None
    node_selector: Annotated[
        Texts | None, Field(max_length=64, description="Labels of the Nodes that the pod may run on.")
    ] = None
    tolerations: Annotated[
        tuple[Open, ...] | None, Field(max_length=64, description="Taints that the pod tolerates.")
    ] = None
    affinity: Annotated[Open | None, Field(description="Affinity of the pod.")] = None
    priority_class_name: Annotated[str | None, Field(max_length=253, description="PriorityClass of the pod.")] = None
    image_pull_secrets: Annotated[
        tuple[SecretName, ...] | None, Field(max_length=16, description="Secrets to pull the operator's image with.")
    ] = None
    security_context: Annotated[
        Open | None,
        Field(description="Security context of the pod. It replaces the operator's as a whole; {} leaves none."),
    ] = None
    container_security_context: Annotated[
        Open | None,
        Field(description="Security context of the container. It replaces the operator's as a whole; {} leaves none."),
    ] = None
    env: Annotated[
        tuple[Variable, ...] | None,
        Field(max_length=32, description="More environment variables, such as HTTPS_PROXY for the S3 service."),
    ] = None
