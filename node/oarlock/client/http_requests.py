"""Builds httpx requests, and completes responses. httpx's general methods would take a fifth of a call's CPU time."""

import functools
import re

import httpx

from oarlock.version import __version__

# A compressing proxy would delay watch events.
HEADERS = {"user-agent": f"oarlock-client/{__version__}", "accept-encoding": "identity"}

# httpx would leave the path and the query of such a URL unchanged.
_NORMALIZED = re.compile(r"(https?://[^/?#]+)((?:/[\w%~-][\w%~.-]*)+)(?:\?([\w%~.=&+/-]+))?", re.ASCII)
_SHORT_URL_LENGTH = 8192


def build_request(
    method: str, url: str, headers: dict[str, str], content: bytes, timeout: dict[str, float]
) -> httpx.Request:
    parsed = parse_url(url)
    headers = {"host": parsed.netloc.decode("ascii"), **HEADERS, **headers}
    if content or method in ("POST", "PUT"):
        headers["content-length"] = str(len(content))
    stream = httpx.ByteStream(content)
    return httpx.Request(method, parsed, headers=headers, stream=stream, extensions={"timeout": timeout})


def with_body(response: httpx.Response, request: httpx.Request, pieces: list[bytes]) -> httpx.Response:
    """Completes a response whose stream has yielded `pieces`, and has been closed."""
    response.request, response.stream = request, httpx.ByteStream(content := b"".join(pieces))
    if b"content-encoding" in [name.lower() for name, _ in response.headers.raw]:
        response.read()  # A proxy may compress the response, although the request asks it not to.
    else:
        response._content = content
    return response


def parse_url(text: str) -> httpx.URL:
    """Returns the same as `httpx.URL(text)`, but parses each scheme and address only once."""
    if len(text) > _SHORT_URL_LENGTH or (match := _NORMALIZED.fullmatch(text)) is None:
        return httpx.URL(text)
    url = httpx.URL(_origin(match[1]))
    url._uri_reference = url._uri_reference._replace(path=match[2], query=match[3])
    return url


@functools.lru_cache(64)
def _origin(text: str) -> httpx.URL:
    return httpx.URL(text)
