"""Defines `spec.networkPolicy`, which selects the sources that may connect to the members.

A source has the same fields as a peer of a Kubernetes NetworkPolicy. An empty list of sources admits nobody, whereas an
empty `from` list in a NetworkPolicy admits everybody.
"""

from typing import Annotated, Any, Literal

from pydantic import Field

from .base import Model

_SOURCE_RULES: Any = [
    {
        "rule": "self.all(source, [has(source.everyone), has(source.ipBlock), "
        "has(source.podSelector) || has(source.namespaceSelector)].exists_one(kind, kind))",
        "message": "each source must have either everyone, or an ipBlock, or at least one of podSelector and "
        "namespaceSelector",
    }
]

Cidr = Annotated[str, Field(max_length=49, pattern=r"^[0-9A-Fa-f:.]+/[0-9]{1,3}$")]


class LabelRequirement(Model):
    key: str = Field(description="Key of the label.")
    operator: Literal["In", "NotIn", "Exists", "DoesNotExist"] = Field(description="How the label is compared.")
    values: Annotated[tuple[str, ...] | None, Field(description="Values for the operators In and NotIn.")] = None


class LabelSelector(Model):
    match_labels: Annotated[dict[str, str] | None, Field(description="Labels that must all be present.")] = None
    match_expressions: Annotated[
        tuple[LabelRequirement, ...] | None, Field(description="Requirements that must all be met.")
    ] = None


class IpBlock(Model):
    cidr: Cidr = Field(description="Address range, such as 192.0.2.0/24.")
    excluded: Annotated[
        tuple[Cidr, ...] | None, Field(alias="except", description="Parts of the range that are not admitted.")
    ] = None


class Source(Model):
    pod_selector: Annotated[
        LabelSelector | None,
        Field(description="Pods to admit. Without namespaceSelector, it selects Pods in the cluster's namespace."),
    ] = None
    namespace_selector: Annotated[
        LabelSelector | None,
        Field(description="Namespaces whose Pods are admitted. The selector {} selects all namespaces."),
    ] = None
    ip_block: Annotated[IpBlock | None, Field(description="IP addresses to admit.")] = None
    everyone: Annotated[
        Literal[True] | None, Field(description="Removes the restriction, as if the list had never been set.")
    ] = None


class NetworkPolicySettings(Model):
    enabled: bool = Field(
        default=True,
        description="Whether the operator maintains the NetworkPolicy NAME-members. If false, the operator deletes its "
        "policy and ignores clientsFrom and metricsFrom.",
    )
    clients_from: Annotated[
        tuple[Source, ...] | None,
        Field(
            max_length=64,
            description="Sources that may connect to the client port (2379). If it was never set, every source may "
            "connect. The members, the operator, the cluster's Jobs, and Pods in the cluster's namespace with the "
            "label oarlock.dev/client-of=NAME may always connect. An empty list admits no other source. Omitting the "
            "field keeps the earlier list, and the source `everyone: true` removes it.",
            json_schema_extra={"x-kubernetes-validations": _SOURCE_RULES},
        ),
    ] = None
    metrics_from: Annotated[
        tuple[Source, ...] | None,
        Field(
            max_length=64,
            description="Sources that may connect to the metrics port (2381). If it was never set, Pods in all "
            "namespaces may connect. An empty list admits no source. The kubelet's probes are not affected. Omitting "
            "the field keeps the earlier list, and the source `everyone: true` removes it.",
            json_schema_extra={"x-kubernetes-validations": _SOURCE_RULES},
        ),
    ] = None

    @property
    def allowed_clients(self) -> tuple[Source, ...] | None:
        """The sources of the client port, or None if the port is not restricted."""
        return _read_restriction(self.clients_from)

    @property
    def allowed_scrapers(self) -> tuple[Source, ...] | None:
        """The sources of the metrics port, or None if the port is not restricted."""
        return _read_restriction(self.metrics_from)


def _read_restriction(sources: tuple[Source, ...] | None) -> tuple[Source, ...] | None:
    return None if sources is None or any(source.everyone for source in sources) else sources
