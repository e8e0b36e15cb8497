"""Validates the parts of the request line and headers that the parser does not check. This applies to every port."""

from typing import Final

from oarlock.api.http.errors import ApiError, Headers, bad_request

_CHECKED: Final = frozenset({b"host", b"content-range", b"transfer-encoding"})


def head_error(method: bytes, version: str, headers: Headers) -> ApiError | None:
    """Returns the reason to reject the request before its body is read, or None. Header names are in lower case."""
    if version not in ("1.0", "1.1"):
        return malformed()
    hosts = 0
    codings: list[bytes] = []
    for name, value in headers:
        if name not in _CHECKED:
            continue
        if name == b"host":
            hosts += 1
        elif name == b"transfer-encoding":
            codings += [coding.strip().lower() for coding in value.split(b",")]
        elif method in (b"PUT", b"POST"):  # A partial body would be stored as the entire value (RFC 9110, 14.5).
            return bad_request("partial writes are not supported: send the complete body, without Content-Range")
    if hosts != 1 and version == "1.1":
        # With two Host headers, a proxy and the member might each use a different one (RFC 9112, 3.2).
        return malformed("a request must have exactly one Host header")
    # The parser decodes only `chunked`. It has already rejected any list of codings that does not end with `chunked`
    # (RFC 9112, 6.1).
    if codings and codings[-1] == b"chunked" and set(codings[:-1]) - {b"identity", b""}:
        detail = "only the transfer coding `chunked` is supported: send the body without any other Transfer-Encoding"
        return ApiError("unsupported_transfer_encoding", detail)
    return None


def malformed(detail: str = "this is not a valid HTTP/1.1 request") -> ApiError:
    return bad_request(detail, "malformed_request")
