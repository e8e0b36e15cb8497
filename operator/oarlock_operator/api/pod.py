"""Defines `spec.pod` and `spec.service`, with which users customize the members' Pods and Services.

The fields have the same names and types as in a Pod spec. Users cannot override the labels, arguments, volumes and
`OARLOCK_*` variables that the operator needs. The API server rejects a RaftCluster that tries to override them.
"""

from typing import Annotated, Any, Literal

from pydantic import ConfigDict, Field, WithJsonSchema

from .. import names
from .base import Model

PRESERVE_UNKNOWN = "x-kubernetes-preserve-unknown-fields"
# Kubernetes validates these objects when it creates the Pod. A copy of their schema in the CRD would become outdated.
OpaqueObject = Annotated[dict[str, Any], WithJsonSchema({"type": "object", PRESERVE_UNKNOWN: True})]
StringMap = dict[str, str]

_RESERVED: dict[str, list[Any]] = {
    "label": [*names.labels("")],
    "variable": ["POD_NAME", "POD_UID", "POD_IP"],
    "volume": ["data", "token", "tmp", "certificate"],
    "port": [names.CLIENT_PORT, names.PEER_PORT, names.OPS_PORT],
    "port name": ["client", "peer", "ops"],
}


def _reject_if(violation: str, message: str) -> dict[str, Any]:
    """Returns a CEL validation rule that rejects a value for which the expression `violation` is true."""
    return {"x-kubernetes-validations": [{"rule": f"!({violation})", "message": message}]}


def _reject_keys_if(violation: str, message: str) -> dict[str, Any]:
    return _reject_if(f"self.exists(key, {violation})", message)


_RESERVED_LABELS = _reject_keys_if(
    f"key.startsWith('{names.GROUP}/') || key in {_RESERVED['label']}",
    "the labels app.kubernetes.io/name, app.kubernetes.io/instance and app.kubernetes.io/managed-by, and "
    f"labels with the prefix {names.GROUP}/, are reserved for the operator",
)
_RESERVED_ANNOTATIONS = _reject_keys_if(
    f"key.startsWith('{names.GROUP}/')", f"annotations with the prefix {names.GROUP}/ are reserved for the operator"
)
_LABEL_NAME = "[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?"


def _with_valid_keys(rules: dict[str, Any]) -> dict[str, Any]:
    syntax = _reject_keys_if(
        f"!key.matches('^([a-z0-9]([-a-z0-9.]{{0,251}}[a-z0-9])?/)?{_LABEL_NAME}$')",
        "a key must have up to 63 letters, digits, '-', '_' or '.', after an optional prefix such as example.com/",
    )
    return {name: rules[name] + syntax[name] for name in rules}


CommonLabels = Annotated[
    dict[str, Annotated[str, Field(max_length=63, pattern=f"^({_LABEL_NAME})?$")]] | None,
    Field(
        max_length=64,
        description="Labels for every object of the cluster, including its Pods, PVCs, Secrets and Jobs. More specific "
        "labels take precedence. A change starts a rolling update, and keeps all volumes.",
        json_schema_extra=_with_valid_keys(_RESERVED_LABELS),
    ),
]
CommonAnnotations = Annotated[
    StringMap | None,
    Field(
        max_length=64,
        description="Annotations for the same objects as commonLabels. More specific annotations and those of the "
        "operator take precedence. A change starts a rolling update, and keeps all volumes.",
        json_schema_extra=_with_valid_keys(_RESERVED_ANNOTATIONS),
    ),
]


def _key_list_by(*keys: str) -> dict[str, Any]:
    """Returns schema extensions that make the fields `keys` the unique key of a list's items, as in a Pod spec."""
    return {"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": list(keys)}


def _preserve_unknown_fields(schema: dict[str, Any]) -> None:
    """Marks the schema so that the API server keeps unknown fields. Kubernetes validates them when it creates a Pod."""
    schema.pop("additionalProperties", None)
    schema[PRESERVE_UNKNOWN] = True


class SecretName(Model):
    name: str = Field(max_length=253, description="Name of the Secret.")


class Variable(Model):
    name: str = Field(
        min_length=1,
        max_length=253,
        description="Name of the environment variable.",
        json_schema_extra=_reject_if(
            f"self.startsWith('OARLOCK_') && self != 'OARLOCK_MACHINE' || self in {_RESERVED['variable']}",
            "the names POD_NAME, POD_UID and POD_IP, and names that start with OARLOCK_ (except OARLOCK_MACHINE), "
            "are reserved for the operator",
        ),
    )
    value: Annotated[str | None, Field(max_length=32768, description="Value of the environment variable.")] = None
    value_from: Annotated[
        OpaqueObject | None, Field(description="Source of the environment variable's value, as in a Pod spec.")
    ] = None


class ExtraVolume(Model):
    model_config = ConfigDict(extra="allow", json_schema_extra=_preserve_unknown_fields)
    name: str = Field(
        max_length=63,
        description="Name of the volume.",
        json_schema_extra=_reject_if(
            f"self in {_RESERVED['volume']}",
            f"these volume names are reserved for the operator: {', '.join(_RESERVED['volume'])}",
        ),
    )


class VolumeMount(Model):
    model_config = ConfigDict(extra="allow", json_schema_extra=_preserve_unknown_fields)
    name: str = Field(max_length=63, description="Name of the volume to mount.")
    mount_path: str = Field(
        max_length=512,
        description="Path in the container at which the volume is mounted.",
        json_schema_extra=_reject_if(
            "self.matches('^/+(data|etc/oarlock)(/|$)')",
            "the paths /data and /etc/oarlock, and all paths below them, are reserved for the operator",
        ),
    )


class ContainerPort(Model):
    model_config = ConfigDict(extra="allow", json_schema_extra=_preserve_unknown_fields)
    container_port: int = Field(
        ge=1,
        le=65535,
        description="Number of the port.",
        json_schema_extra=_reject_if(
            f"self in {_RESERVED['port']}", "the ports 2379, 2380 and 2381 are reserved for the member"
        ),
    )
    name: Annotated[
        str | None,
        Field(
            min_length=1,
            max_length=15,
            description="Name of the port.",
            json_schema_extra=_reject_if(
                f"self in {_RESERVED['port name']}", "the port names client, peer and ops are reserved for the member"
            ),
        ),
    ] = None
    protocol: Literal["TCP", "UDP", "SCTP"] = Field(default="TCP", description="Protocol of the port.")


class ContainerVariable(Model):
    model_config = ConfigDict(extra="allow", json_schema_extra=_preserve_unknown_fields)
    name: str = Field(min_length=1, max_length=253, description="Name of the environment variable.")


class ContainerMount(Model):
    model_config = ConfigDict(extra="allow", json_schema_extra=_preserve_unknown_fields)
    name: str = Field(max_length=63, description="Name of the volume to mount.")
    mount_path: str = Field(max_length=512, description="Path in the container at which the volume is mounted.")
    read_only: Annotated[bool | None, Field(description="Whether the volume is mounted read-only.")] = None


class ExtraContainer(Model):
    """A container, as in a Pod spec. The schema lists only the fields that the operator checks or reads."""

    model_config = ConfigDict(extra="allow", json_schema_extra=_preserve_unknown_fields)
    name: str = Field(
        max_length=63,
        pattern=r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$",
        description="Name of the container.",
        json_schema_extra=_reject_if(
            f"self == '{names.MEMBER_CONTAINER}'",
            f"the container name {names.MEMBER_CONTAINER} is reserved for the member",
        ),
    )
    image: str = Field(min_length=1, max_length=512, description="Image of the container.")
    ports: Annotated[
        tuple[ContainerPort, ...] | None,
        Field(
            max_length=16,
            description="Ports of the container. The operator's NetworkPolicy does not admit traffic to them.",
            json_schema_extra=_key_list_by("containerPort", "protocol"),
        ),
    ] = None
    env: Annotated[
        tuple[ContainerVariable, ...] | None,
        Field(
            max_length=128,
            description="Environment variables of the container.",
            json_schema_extra=_key_list_by("name"),
        ),
    ] = None
    volume_mounts: Annotated[
        tuple[ContainerMount, ...] | None,
        Field(
            max_length=32,
            description="Volume mounts of the container. Declare the volumes in spec.pod.volumes.",
            json_schema_extra=_key_list_by("mountPath")
            | _reject_if(
                "self.exists(mount, mount.name == 'data' && !(has(mount.readOnly) && mount.readOnly))",
                "only the member may write to the volume data, so a mount of that volume must set readOnly to true",
            ),
        ),
    ] = None


# Kubernetes accepts such a Pod, although its containers share one network namespace.
_SHARED_PORT = (
    "self.exists(a, has(a.ports) && self.exists(b, a.name != b.name && has(b.ports) && a.ports.exists(p, "
    "b.ports.exists(q, p.containerPort == q.containerPort && p.protocol == q.protocol "
    "|| has(p.name) && has(q.name) && p.name == q.name))))"
)


class PodSettings(Model):
    """The settings of the members' Pods. A change starts a rolling update."""

    labels: Annotated[
        StringMap | None,
        Field(
            max_length=64,
            description="Additional labels for the members' Pods.",
            json_schema_extra=_RESERVED_LABELS,
        ),
    ] = None
    annotations: Annotated[
        StringMap | None,
        Field(
            max_length=64,
            description="Additional annotations for the members' Pods. They can override the prometheus.io/ "
            "annotations that the operator sets.",
            json_schema_extra=_RESERVED_ANNOTATIONS,
        ),
    ] = None
    node_selector: Annotated[
        StringMap | None, Field(max_length=64, description="Labels that a Node must have to run a member.")
    ] = None
    tolerations: Annotated[
        tuple[OpaqueObject, ...] | None, Field(max_length=64, description="Tolerations of the members' Pods.")
    ] = None
    affinity: Annotated[
        OpaqueObject | None,
        Field(
            description="Affinity rules of the members' Pods. A preferred rule replaces the default preference for "
            "different zones.",
        ),
    ] = None
    topology_spread_constraints: Annotated[
        tuple[OpaqueObject, ...] | None,
        Field(
            max_length=16,
            description="Constraints that spread the members across topology domains, such as zones. If set, they "
            "replace the default preferences for different Nodes and zones. If a constraint has no labelSelector, "
            "it selects the members of this cluster.",
        ),
    ] = None
    priority_class_name: Annotated[
        str | None, Field(max_length=253, description="Name of the PriorityClass for the members' Pods.")
    ] = None
    service_account_name: Annotated[
        str | None,
        Field(
            max_length=253,
            description="Name of the ServiceAccount that the members' Pods run as. The ServiceAccount's token is not "
            "mounted.",
        ),
    ] = None
    image_pull_secrets: Annotated[
        tuple[SecretName, ...] | None,
        Field(
            max_length=16, description="Secrets for pulling the members' image.", json_schema_extra=_key_list_by("name")
        ),
    ] = None
    security_context: Annotated[
        OpaqueObject | None,
        Field(
            description="Security context of the members' Pods. If set, it completely replaces the default. Set it to "
            "{} for no security context."
        ),
    ] = None
    container_security_context: Annotated[
        OpaqueObject | None,
        Field(
            description="Security context of each member's container. If set, it completely replaces the default. Set "
            "it to {} for no security context."
        ),
    ] = None
    env: Annotated[
        tuple[Variable, ...] | None,
        Field(
            max_length=128,
            description="Additional environment variables for each member's container.",
            json_schema_extra=_key_list_by("name"),
        ),
    ] = None
    volumes: Annotated[
        tuple[ExtraVolume, ...] | None,
        Field(
            max_length=32,
            description="Additional volumes for the members' Pods, as in a Pod spec.",
            json_schema_extra=_key_list_by("name"),
        ),
    ] = None
    volume_mounts: Annotated[
        tuple[VolumeMount, ...] | None,
        Field(
            max_length=32,
            description="Additional volume mounts for each member's container, as in a Pod spec.",
            json_schema_extra=_key_list_by("mountPath"),
        ),
    ] = None
    extra_containers: Annotated[
        tuple[ExtraContainer, ...] | None,
        Field(
            max_length=8,
            description="Additional containers (sidecars) for the members' Pods, with any field of a container in a "
            "Pod spec. A Pod receives traffic from the client Service only while all of its containers are ready.",
            json_schema_extra=_key_list_by("name")
            | _reject_if(_SHARED_PORT, "two containers cannot use the same port number or port name"),
        ),
    ] = None


class ServiceShape(Model):
    type: Literal["ClusterIP", "NodePort", "LoadBalancer"] = Field(
        default="ClusterIP", description="Type of the Service."
    )
    annotations: Annotated[
        StringMap | None,
        Field(
            max_length=64, description="Annotations for the Service, for example to configure a cloud load balancer."
        ),
    ] = None
    ip_family_policy: Annotated[
        Literal["SingleStack", "PreferDualStack"] | None,
        Field(
            description="IP family policy of the Service. PreferDualStack assigns both an IPv4 and an IPv6 address if "
            "the Kubernetes cluster supports dual-stack networking."
        ),
    ] = None
    app_protocol: Annotated[
        str | None,
        Field(
            pattern=r"^([a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$",
            description="The appProtocol of the client port. If TLS is required, the default is https. Otherwise the "
            "default is tcp, because the port carries both HTTP/1.1 and gRPC. If a service mesh or gateway must parse "
            "the traffic, set this field to kubernetes.io/h2c (for all APIs) or http (if no client uses gRPC).",
        ),
    ] = None


class ServiceSettings(ServiceShape):
    """The settings of the client Services. A change does not restart any member."""

    per_pod: Annotated[
        ServiceShape | None,
        Field(
            description="If set, the operator creates an additional Service for each member, named after the member's "
            "Pod. These Services let clients outside Kubernetes connect to individual members."
        ),
    ] = None
