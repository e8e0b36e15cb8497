"""Defines the base class of the API models, which are immutable and use camelCase in JSON and snake_case in Python.

Unknown fields are ignored instead of rejected, because a newer operator may have stored the object.
"""

from collections.abc import Mapping
from typing import Annotated, Any

from pydantic import BaseModel, ConfigDict, WithJsonSchema
from pydantic.alias_generators import to_camel

Manifest = dict[str, Any]  # a Kubernetes object, or a part of one, as JSON
ReadOnlyManifest = Mapping[str, Any]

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
    """Returns a field's JSON name. Kubernetes capitalizes a trailing initialism, as in nodeID and clusterID."""
    camel = to_camel(name)
    return camel[:-2] + "ID" if camel.endswith("Id") else camel


class Model(BaseModel):
    model_config = ConfigDict(alias_generator=_alias, populate_by_name=True, extra="ignore", frozen=True)
