"""Provides the httpx transports that keep a token off the network if `http://` was given for a port that requires TLS.

Before the first token goes to another host without TLS, the transport sends a request without a token, a key or a body.
A cluster that serves plain HTTP on purpose, as in a service mesh, therefore needs no option. The check protects against
a wrong URL. Only `https://` protects against an attacker who can forge the response.
"""

import ipaddress
import re
import ssl
from collections.abc import Iterator
from contextlib import contextmanager

import httpx

from oarlock.client.own_pod import with_local_name

_ROUTE = re.compile(rb"/(v1|admin)(/.*)?$|/$")


class PlaintextTransport(httpx.HTTPTransport):
    """`confirmed` has the addresses that have served plain HTTP. The transports of one client share it."""

    def __init__(self, context: ssl.SSLContext, confirmed: set[bytes]) -> None:
        super().__init__(verify=context, trust_env=False)
        self._confirmed = confirmed

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        if (probe := probe_for(request, self._confirmed)) is not None:
            with _as_connecting():
                if requires_tls(response := super().handle_request(probe)):
                    return response
                response.read()
            self._confirmed.add(request.url.netloc)
        return super().handle_request(with_local_name(request))


class AsyncPlaintextTransport(httpx.AsyncHTTPTransport):
    """The asyncio form of `PlaintextTransport`."""

    def __init__(self, context: ssl.SSLContext, confirmed: set[bytes]) -> None:
        super().__init__(verify=context, trust_env=False)
        self._confirmed = confirmed

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        if (probe := probe_for(request, self._confirmed)) is not None:
            with _as_connecting():
                if requires_tls(response := await super().handle_async_request(probe)):
                    return response
                await response.aread()
            self._confirmed.add(request.url.netloc)
        return await super().handle_async_request(request)


def probe_for(request: httpx.Request, confirmed: set[bytes]) -> httpx.Request | None:
    """Returns the request to send first, or None if `request` needs no check. It keeps a proxy's path prefix."""
    url = request.url
    if url.scheme != "http" or "authorization" not in request.headers or url.netloc in confirmed:
        return None
    if _is_loopback(url.host):
        return None
    path = _ROUTE.sub(b"", url.raw_path.partition(b"?")[0]) + b"/version"
    # The check needs a time limit even if the request has none, so that it can report that nothing was sent.
    limits = request.extensions.get("timeout", {})
    timeout = {name: seconds or limits.get("connect") for name, seconds in limits.items()}
    return httpx.Request("GET", url.copy_with(raw_path=path), extensions={**request.extensions, "timeout": timeout})


def requires_tls(response: httpx.Response) -> bool:
    """A member and nginx reject plain HTTP on a TLS port with 400, and some proxies redirect it."""
    return response.status_code == 400 or response.headers.get("location", "").startswith("https:")


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


@contextmanager
def _as_connecting() -> Iterator[None]:
    """Reports a failed check as a failed connection attempt, because the actual request was never sent."""
    try:
        yield
    except httpx.ConnectError, httpx.ConnectTimeout:
        raise
    except httpx.TimeoutException as error:
        raise httpx.ConnectTimeout("timed out") from error
    except httpx.TransportError as error:
        raise httpx.ConnectError("the connection was closed; if the port requires TLS, use https://") from error
