"""Converts the status of a failed call to an HTTP response.

etcd 3.6 uses different fields in its error bodies than etcd 3.4 and 3.5. The bodies here contain both sets of fields,
because a client may expect either set.
"""

from http import HTTPStatus
from typing import Final

import msgspec

from oarlock.api.http.asgi import JSON, NO_STORE
from oarlock.api.http.errors import Headers
from oarlock.api.rpc import Code, RpcError

_HTTP_STATUSES: Final = {
    Code.INVALID_ARGUMENT: 400,
    Code.FAILED_PRECONDITION: 400,
    Code.OUT_OF_RANGE: 400,
    Code.UNAUTHENTICATED: 401,
    Code.PERMISSION_DENIED: 403,
    Code.NOT_FOUND: 404,
    Code.ALREADY_EXISTS: 409,
    Code.ABORTED: 409,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.UNIMPLEMENTED: 501,
    Code.UNAVAILABLE: 503,
    Code.DEADLINE_EXCEEDED: 504,
}


def http_status(error: RpcError) -> int:
    return _HTTP_STATUSES.get(error.code, 500)


def error_headers(error: RpcError) -> Headers:
    return [JSON, NO_STORE, *error.trailers]


def error_body(error: RpcError) -> bytes:
    return msgspec.json.encode({"code": error.code, "message": error.message, "error": error.message})


def stream_error_body(error: RpcError) -> bytes:
    """Encodes `error` as the line of JSON that ends a failed stream."""
    status = http_status(error)
    legacy_fields = {"grpc_code": error.code, "http_code": status, "http_status": HTTPStatus(status).phrase}
    return msgspec.json.encode({"error": {"code": error.code, "message": error.message, **legacy_fields}}) + b"\n"
