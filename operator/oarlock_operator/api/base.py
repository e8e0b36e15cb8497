"""What every model of the API shares: camelCase outside, snake_case inside, frozen, lenient when read.

An object may have been stored by a newer operator with fields we do not know: they are ignored, never refused.
"""

from __future__ import annotations

from typing import Annotated, Any

from pydantic import BaseModel, ConfigDict, WithJsonSchema
from pydantic.alias_generators import to_camel

QUANTITY = (
    r"^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))"
    r"(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$"
)
_QUANTITY_SCHEMA: dict[str, Any] = {
    "anyOf": [{"type": "integer"}, {"type": "string"}],
    "pattern": QUANTITY,
    "x-kubernetes-int-or-string": True,
}
Quantity = Annotated[str | int, WithJsonSchema(_QUANTITY_SCHEMA)]


def _alias(name: str) -> str:
    """Kubernetes writes initialisms in capitals at the end of a name: nodeID, clusterID."""
    camel = to_camel(name)
    return camel[:-2] + "ID" if camel.endswith("Id") else camel


class Model(BaseModel):
    model_config = ConfigDict(alias_generator=_alias, populate_by_name=True, extra="ignore", frozen=True)
