"""Turns route declarations into OpenAPI operations."""

from collections.abc import Iterable

import msgspec
from pydantic.json_schema import models_json_schema

from oarlock.api.framework.app_factory import BINARY_SCHEMA, PROBLEM_RESPONSE
from oarlock.api.routing.route import (
    RAW_BYTES,
    SCHEMA_REFERENCE,
    STREAM_TYPES,
    Content,
    Route,
    Schema,
    Success,
    reference_to,
)
from oarlock.wire.problem import Problem

_HEAD_ERROR = {"description": "An error. The response to a HEAD request has no body."}
_STREAM_DESCRIPTION = (
    "One message of the stream, which is a line of JSON or the `data` of a server-sent event. If an error ends the"
    " stream, the last message is a `Problem`."
)


def add_routes(schema: Schema, routes: Iterable[Route]) -> Schema:
    """Adds the routes and the models of their bodies to the OpenAPI description `schema`, and returns it."""
    contents: list[Content] = []
    body_types: list[type] = []
    for route in routes:
        schema["paths"].setdefault(route.path, {})[route.method.lower()] = _describe_route(route)
        contents += [route.body or {}, *(response.content for response in route.responses)]
        body_types += [model for response in route.responses for model in response.models]
    body_types += [body_type for content in contents for types in content.values() for body_type in types]
    _, models = msgspec.json.schema_components(body_types, ref_template=SCHEMA_REFERENCE)
    _, problem = models_json_schema([(Problem, "serialization")], ref_template=SCHEMA_REFERENCE.format(name="{model}"))
    schema.setdefault("components", {}).setdefault("schemas", {}).update(models | problem["$defs"])
    return schema


def operation_id(route: Route) -> str:
    segments = [segment.strip("{}") for segment in route.path.split("/")[2:]]
    return route.operation_id or "_".join([route.method.lower(), *segments])


def _describe_route(route: Route) -> Schema:
    responses = {str(response.status): _describe_response(response) for response in route.responses}
    operation: Schema = {
        "tags": [route.tag],
        "summary": route.summary,
        "description": route.description,
        "operationId": operation_id(route),
        "parameters": [
            {"name": name, "in": location, "required": required, "schema": schema, "description": description}
            for location, name, schema, description, required in route.parameters
        ],
        "responses": {**responses, "default": _HEAD_ERROR if route.method == "HEAD" else PROBLEM_RESPONSE},
    }
    if route.body is not None:
        operation["requestBody"] = {"content": _describe_content(route.body)}
        if route.body is RAW_BYTES:
            operation["requestBody"]["required"] = True
    return operation


def _describe_response(response: Success) -> Schema:
    description: Schema = {"description": response.description}
    if response.headers:
        description["headers"] = {
            name: {"schema": {"type": "string"}, "description": text} for name, text in response.headers.items()
        }
    if response.content:
        description["content"] = _describe_content(response.content)
    return description


def _describe_content(content: Content) -> Schema:
    return {media_type: {"schema": _body_schema(media_type, types)} for media_type, types in content.items()}


def _body_schema(media_type: str, types: tuple[type, ...]) -> Schema:
    schemas = [BINARY_SCHEMA if body_type is bytes else reference_to(body_type.__name__) for body_type in types]
    if media_type in STREAM_TYPES:
        return {"anyOf": [*schemas, reference_to(Problem.__name__)], "description": _STREAM_DESCRIPTION}
    return schemas[0] if len(schemas) == 1 else {"oneOf": schemas}
