"""Defines `spec.job`, the Pod settings of the Jobs that take, look up, delete and restore backups."""

from typing import Annotated

from pydantic import Field

from .base import Model, Quantity
from .pod import OpaqueObject, SecretName, StringMap, Variable


class JobResources(Model):
    requests: Annotated[
        dict[str, Quantity] | None, Field(max_length=16, description="Minimum amount of compute resources required.")
    ] = None
    limits: Annotated[
        dict[str, Quantity] | None, Field(max_length=16, description="Maximum amount of compute resources allowed.")
    ] = None


class JobScratch(Model):
    size: Annotated[Quantity, Field(description="Size of the scratch space. It must exceed the size of a backup.")]
    storage_class_name: Annotated[
        str | None,
        Field(
            min_length=1,
            max_length=253,
            description="If set, the scratch space is an ephemeral volume of this StorageClass. Otherwise, it is on "
            "the Node's disk.",
        ),
    ] = None


class JobSettings(Model):
    resources: Annotated[
        JobResources | None,
        Field(
            description="Compute resources of the Job's container. By default, the container requests 200m CPU and "
            "128Mi memory, and is limited to 500m CPU and 384Mi memory. If this field is set, it replaces all of these "
            "defaults. Set this field to {} to let a LimitRange supply the values."
        ),
    ] = None
    scratch: Annotated[
        JobScratch | None,
        Field(
            description="Temporary space for restoring a backup, and for checking a new backup in S3 or Azure. "
            "By default, the Job uses the free space on the Node's disk. A new backup that does not fit is kept, and "
            "is reported as Unchecked."
        ),
    ] = None
    labels: Annotated[
        StringMap | None,
        Field(
            max_length=64, description="Additional labels for the Job's Pod. The operator's own labels take precedence."
        ),
    ] = None
    annotations: Annotated[StringMap | None, Field(max_length=64, description="Annotations for the Job's Pod.")] = None
    node_selector: Annotated[
        StringMap | None, Field(max_length=64, description="Labels that a Node must have to run the Job's Pod.")
    ] = None
    tolerations: Annotated[
        tuple[OpaqueObject, ...] | None, Field(max_length=64, description="Tolerations of the Job's Pod.")
    ] = None
    affinity: Annotated[OpaqueObject | None, Field(description="Affinity rules of the Job's Pod.")] = None
    priority_class_name: Annotated[
        str | None, Field(max_length=253, description="Name of the PriorityClass for the Job's Pod.")
    ] = None
    image_pull_secrets: Annotated[
        tuple[SecretName, ...] | None,
        Field(max_length=16, description="Secrets for pulling the Job's image, which is the operator's image."),
    ] = None
    security_context: Annotated[
        OpaqueObject | None,
        Field(
            description="Security context of the Job's Pod. If set, it completely replaces the default. Set it to {} "
            "for no security context."
        ),
    ] = None
    container_security_context: Annotated[
        OpaqueObject | None,
        Field(
            description="Security context of the Job's container. If set, it completely replaces the default. Set it "
            "to {} for no security context."
        ),
    ] = None
    env: Annotated[
        tuple[Variable, ...] | None,
        Field(
            max_length=32,
            description="Additional environment variables for the Job's container, such as HTTPS_PROXY for access to "
            "S3 or Azure.",
        ),
    ] = None


class InheritedSettings(JobSettings):
    """The settings that a Job takes from its cluster. The additional fields are not part of `spec.job`."""

    common_labels: StringMap | None = None
    common_annotations: StringMap | None = None
