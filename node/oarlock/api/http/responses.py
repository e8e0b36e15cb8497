"""Builds the complete responses that the handlers of the raw ASGI applications return. The functions are pure."""

import msgspec

from oarlock.api.http.fast_path import Response
from oarlock.api.http.header_bytes import UNCACHED_JSON


def json_response(body: msgspec.Struct, revision: int = 0, status: int = 200) -> Response:
    return status, UNCACHED_JSON, msgspec.json.encode(body), revision


def no_content(revision: int) -> Response:
    return 204, b"", b"", revision
