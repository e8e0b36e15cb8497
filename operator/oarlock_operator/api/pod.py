"""`spec.pod` and `spec.service`: what of the members' pods and of their Services is the user's.

Names and shapes are those of a pod's own spec. What the operator needs of a pod cannot be taken away: its labels,
arguments, volumes and `OARLOCK_*` variables stay, and the API server refuses an object that asks for other ones.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import ConfigDict, Field, WithJsonSchema

from .. import names
from .base import Model

OPEN = "x-kubernetes-preserve-unknown-fields"
# What Kubernetes itself checks when the pod is made: a copy of its schema here would always be an older one.
Open = Annotated[dict[str, Any], WithJsonSchema({"type": "object", OPEN: True})]
Texts = dict[str, str]

_TAKEN = {
    "label": [*names.labels("")],
    "variable": ["POD_NAME", "POD_UID", "POD_IP"],
    "volume": ["data", "token", "tmp", "certificate"],
}


def _unless(wrong: str, message: str) -> dict[str, Any]:
    """A rule of the API server, in CEL."""
    return {"x-kubernetes-validations": [{"rule": f"!({wrong})", "message": message}]}


def _of_keys(wrong: str, message: str) -> dict[str, Any]:
    return _unless(f"self.exists(key, {wrong})", message)


def _map(key: str) -> dict[str, Any]:
    """A list in which a key stands once, as the same list of a pod."""
    return {"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": [key]}


def _open(schema: dict[str, Any]) -> None:
    """Other fields are Kubernetes' to know."""
    schema.pop("additionalProperties", None)
    schema[OPEN] = True


class SecretName(Model):
    name: str = Field(max_length=253, description="Name of the Secret.")


class Variable(Model):
    name: str = Field(
        min_length=1,
        max_length=253,
        description="Name of the variable.",
        json_schema_extra=_unless(
            f"self.startsWith('OARLOCK_') && self != 'OARLOCK_MACHINE' || self in {_TAKEN['variable']}",
            "the operator sets POD_NAME, POD_UID, POD_IP and all OARLOCK_ variables but OARLOCK_MACHINE",
        ),
    )
    value: Annotated[str | None, Field(max_length=32768, description="Its value.")] = None
    value_from: Annotated[Open | None, Field(description="Where its value comes from, as in a pod.")] = None


class ExtraVolume(Model):
    model_config = ConfigDict(extra="allow", json_schema_extra=_open)
    name: str = Field(
        max_length=63,
        description="Name of the volume.",
        json_schema_extra=_unless(
            f"self in {_TAKEN['volume']}", f"the operator has volumes of these names: {', '.join(_TAKEN['volume'])}"
        ),
    )


class VolumeMount(Model):
    model_config = ConfigDict(extra="allow", json_schema_extra=_open)
    name: str = Field(max_length=63, description="Name of the volume.")
    mount_path: str = Field(
        max_length=512,
        description="Where it is mounted.",
        json_schema_extra=_unless(
            "self.matches('^/+(data|etc/oarlock)(/|$)')", "the operator mounts /data and what is below /etc/oarlock"
        ),
    )


class PodSettings(Model):
    """A change is rolled out like one of the image."""

    labels: Annotated[
        Texts | None,
        Field(
            max_length=64,
            description="More labels of the pods.",
            json_schema_extra=_of_keys(
                f"key.startsWith('{names.GROUP}/') || key in {_TAKEN['label']}",
                f"the operator sets app.kubernetes.io/name, instance and managed-by, and labels of {names.GROUP}/",
            ),
        ),
    ] = None
    annotations: Annotated[
        Texts | None,
        Field(
            max_length=64,
            description="More annotations of the pods. Those of prometheus.io/ replace the operator's.",
            json_schema_extra=_of_keys(
                f"key.startsWith('{names.GROUP}/')", f"the operator sets annotations of {names.GROUP}/"
            ),
        ),
    ] = None
    node_selector: Annotated[
        Texts | None, Field(max_length=64, description="Labels of the Nodes that members may run on.")
    ] = None
    tolerations: Annotated[
        tuple[Open, ...] | None, Field(max_length=64, description="Taints that the pods tolerate.")
    ] = None
    affinity: Annotated[Open | None, Field(description="Affinity of the pods.")] = None
    topology_spread_constraints: Annotated[
        tuple[Open, ...] | None,
        Field(
            max_length=16,
            description="How members spread, for instance over zones. It replaces the operator's own constraint: one "
            "member per Node where there are enough. Where the labelSelector is absent, it selects the members.",
        ),
    ] = None
    priority_class_name: Annotated[str | None, Field(max_length=253, description="PriorityClass of the pods.")] = None
    service_account_name: Annotated[
        str | None, Field(max_length=253, description="ServiceAccount of the pods. Its token is not mounted.")
    ] = None
    image_pull_secrets: Annotated[
        tuple[SecretName, ...] | None,
        Field(max_length=16, description="Secrets to pull the image with.", json_schema_extra=_map("name")),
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
        Field(max_length=128, description="More environment variables.", json_schema_extra=_map("name")),
    ] = None
    volumes: Annotated[
        tuple[ExtraVolume, ...] | None,
        Field(max_length=32, description="More volumes, as in a pod.", json_schema_extra=_map("name")),
    ] = None
    volume_mounts: Annotated[
        tuple[VolumeMount, ...] | None,
        Field(
            max_length=32,
            description="Where the members' container mounts them, as in a pod.",
            json_schema_extra=_map("mountPath"),
        ),
    ] = None


class ServiceShape(Model):
    type: Literal["ClusterIP", "NodePort", "LoadBalancer"] = Field(default="ClusterIP", description="Type of Service.")
    annotations: Annotated[
        Texts | None, Field(max_length=64, description="Annotations, such as those for a cloud's load balancer.")
    ] = None
    ip_family_policy: Annotated[
        Literal["SingleStack", "PreferDualStack"] | None,
        Field(description="PreferDualStack gives the Service an IPv4 and an IPv6 address where Kubernetes has both."),
    ] = None


class ServiceSettings(ServiceShape):
    """Changes restart nobody."""

    per_pod: Annotated[
        ServiceShape | None,
        Field(
            description="One more Service for each member, with the name of its pod, so that clients outside "
            "Kubernetes can address each. There are none when it is absent."
        ),
    ] = None
