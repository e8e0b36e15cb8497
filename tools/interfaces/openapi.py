"""Converts an OpenAPI document to items: its operations, with their parameters, bodies and responses."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from tools.interfaces.items import Item
from tools.interfaces.schemas import SchemaReader


def describe_document(api: str, document: dict[str, Any], *, is_published: bool = True) -> Iterator[Item]:
    """Generated clients use the names of the operations and schemas, so those count if the document is published."""
    schemas = document["components"]["schemas"]
    requests, responses = SchemaReader(schemas), SchemaReader(schemas, is_response=True)
    if is_published:
        yield from ((f"{api} schema {name}", {}) for name in schemas)
    if "Problem" in schemas:  # It is the default response of every operation.
        yield from responses.items(f"{api} error", schemas["Problem"])
    for path, operations in document["paths"].items():
        for method in operations.keys() - {"parameters"}:
            operation = operations[method]
            name = f"{api} {method.upper()} {path}"
            yield name, {"operation": operation["operationId"]} if is_published else {}
            yield from _request(name, operations, requests)  # These parameters apply to all methods of the path.
            yield from _request(name, operation, requests)
            for status, response in operation["responses"].items():
                if status != "default":
                    yield from _content(f"{name} {status}", response, responses)
                    yield from ((f"{name} {status} header:{key.lower()}", {}) for key in response.get("headers", ()))


def _request(name: str, operation: dict[str, Any], reader: SchemaReader) -> Iterator[Item]:
    for parameter in operation.get("parameters", ()):
        label = f"{name} {parameter['in']}:{parameter['name']}"
        yield from reader.items(label, parameter.get("schema", {}), required=parameter.get("required", False))
    if "requestBody" in operation:
        yield from _content(f"{name} body", operation["requestBody"], reader)


def _content(name: str, message: dict[str, Any], reader: SchemaReader) -> Iterator[Item]:
    content = message.get("content", {})
    schemas = [media.get("schema", {}) for media in content.values()]
    yield from reader.items(name, *schemas, required=message.get("required", False))
    yield from ((f"{name} as:{media_type}", {}) for media_type in content)
