"""Defines `Route`, the declaration of one route of the raw ASGI applications.

A module lists its routes in `ROUTES`, below their handlers. Dispatch, the checks for unsupported query parameters,
headers and bodies, `/openapi.json` and the route tables in docs/reference/http-api.md are all derived from these
declarations.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from functools import cached_property
from types import MappingProxyType
from typing import Any, Final, Literal, NamedTuple

from oarlock.api.http.fast_path import Response

type Schema = dict[str, Any]

type Content = Mapping[str, tuple[type, ...]]
"""The possible types of a body for each media type. For a stream, they are the types of its messages."""

STREAM_TYPES: Final = ("text/event-stream", "application/x-ndjson")
RAW_BYTES: Final[Content] = {"application/octet-stream": (bytes,)}
SCHEMA_REFERENCE: Final = "#/components/schemas/{name}"


def json_of(*types: type) -> Content:
    return {"application/json": types}


def stream_of(*types: type) -> Content:
    return dict.fromkeys(STREAM_TYPES, types)


def reference_to(name: str) -> Schema:
    return {"$ref": SCHEMA_REFERENCE.format(name=name)}


class Parameter(NamedTuple):
    """A parameter of a route. `schema` describes its values, which the route's handler parses."""

    location: Literal["path", "query", "header"]
    name: str
    schema: Schema
    description: str
    required: bool = False


def path_parameter(name: str, description: str) -> Parameter:
    return Parameter("path", name, {"type": "string", "minLength": 1}, description, required=True)


def query_parameter(name: str, schema: Schema, description: str, *, required: bool = False) -> Parameter:
    return Parameter("query", name, schema, description, required)


def header_parameter(name: str, description: str, *, required: bool = False) -> Parameter:
    return Parameter("header", name, {"type": "string"}, description, required)


class Success(NamedTuple):
    """A response that is not an error. `headers` maps the name of a header to its description.

    `models` lists the types to which the content refers only by name.
    """

    status: int
    description: str
    content: Content = MappingProxyType({})
    headers: Mapping[str, str] = MappingProxyType({})
    models: tuple[type, ...] = ()


class QueryCheck(Enum):
    """When a route rejects the query parameters that it does not declare."""

    BEFORE_HANDLER = auto()
    IN_HANDLER = auto()  # The handler parses the query string, for example because it checks a permission first.


@dataclass(frozen=True)
class Route:
    """The declaration of a route.

    `handler` takes a `Request` as its last argument, and returns the response. If the handler has sent the response
    itself, it returns the status. `writes` makes the outcome of a timeout `unknown`. `streams` marks a response that
    continues until the client disconnects. Without `operation_id`, the ID is derived from the method and the path.

    A route that is not a read rejects the conditions that `parameters` lacks, and a body unless it has `body`.
    """

    method: str
    path: str
    handler: Callable[..., Awaitable[Response | int]]
    tag: str
    summary: str
    description: str
    responses: tuple[Success, ...]
    parameters: tuple[Parameter, ...] = ()
    body: Content | None = None
    query_check: QueryCheck = QueryCheck.BEFORE_HANDLER
    writes: bool = False
    streams: bool = False
    reads_with_post: bool = False
    operation_id: str = ""

    @cached_property
    def label(self) -> str:
        """The name under which the metrics count the route's requests."""
        return f"{self.method} {self.path}"

    @cached_property
    def query_names(self) -> frozenset[str]:
        return frozenset(parameter.name for parameter in self.parameters if parameter.location == "query")

    @cached_property
    def header_names(self) -> frozenset[bytes]:
        return frozenset(one.name.lower().encode() for one in self.parameters if one.location == "header")

    @cached_property
    def is_read(self) -> bool:
        return self.method in ("GET", "HEAD") or self.reads_with_post
