"""Provides the httpx transports that apply a client's `Credentials` to each request.

* A request that may have failed because of outdated credentials makes the client read its files again. The caller
  decides about a retry, because only the caller knows whether the request may be repeated.
* A failed certificate verification sends nothing, so the transport itself then tries the endpoint's other route.
* The credentials can change until a request is sent, so only the transport knows the caller of a write.
* A connection serves only the route that opened it, and is closed once the credentials have changed.
"""

import ssl

import httpx

from oarlock.base.credentials_directory import HOW_TO_SUPPLY
from oarlock.client.credentials import Credentials, Route
from oarlock.client.plaintext import AsyncPlaintextTransport, PlaintextTransport
from oarlock.client.responses import ADVICE, verification_error
from oarlock.client.retries import WRITE
from oarlock.tls import REMEDIES


class _Routing[H: (PlaintextTransport, AsyncPlaintextTransport)]:
    """The part of a transport that does no network I/O."""

    def __init__(self, credentials: Credentials, kind: type[H]) -> None:
        self._credentials, self._access = credentials, credentials.access
        self._kind: type[H] = kind
        self._transports: dict[ssl.SSLContext, H] = {}

    def _take_outdated(self) -> list[H]:
        if (access := self._credentials.current()) is self._access:
            return []
        self._access = access
        return self._take_all()

    def _take_all(self) -> list[H]:
        transports, self._transports = self._transports, {}
        return list(transports.values())

    def _prepare(self, request: httpx.Request, route: Route) -> H:
        if (write := request.extensions.get(WRITE)) is not None:
            write.send_as(route.caller)
        if route.authorization:
            request.headers["authorization"] = route.authorization
        else:
            request.headers.pop("authorization", None)
        if (transport := self._transports.get(route.context)) is None:
            created = self._kind(route.context, self._credentials.plaintext_addresses)
            transport = self._transports.setdefault(route.context, created)
        return transport

    def _responded(self, response: httpx.Response, route: Route, routes: list[Route]) -> httpx.Response:
        if route is not routes[0]:
            routes[:] = route, *(other for other in routes[:] if other is not route)
        if response.status_code == 401:
            self._credentials.reload(was_rejected=True)
            response.extensions[ADVICE] = self._credentials.explain(route.identity_source)
        elif response.status_code == 403:  # The member may now require a certificate.
            self._credentials.reload()
        elif response.status_code >= 400 and "oarlock-member" not in response.headers:  # The port may now need TLS.
            self._credentials.reload()
            source = route.url_source or f"To supply the URL, the CA and a token, {HOW_TO_SUPPLY}"
            response.extensions[ADVICE] = self._credentials.explain(source)
        return response

    def _failure(self, errors: list[httpx.TransportError], routes: list[Route]) -> httpx.TransportError:
        """Returns the error to raise, with a note that says where the relevant setting came from."""
        if not errors:
            return httpx.ConnectError("the credentials directory no longer lists this URL")
        self._credentials.reload()
        error, source = errors[-1], routes[0].url_source
        if verification_error(error):
            # A CA that rejects only the certificate's name or dates is the right CA, so its error is more useful.
            error = next(
                (one for one in errors if getattr(verification_error(one), "verify_code", 0) in REMEDIES), error
            )
            source = routes[0].ca_source
        if source:
            error.add_note(self._credentials.explain(source))
        errors.clear()  # The error's traceback refers to this list.
        return error


class Transport(_Routing[PlaintextTransport], httpx.BaseTransport):
    def __init__(self, credentials: Credentials) -> None:
        super().__init__(credentials, PlaintextTransport)

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        for outdated in self._take_outdated():
            outdated.close()
        routes, errors = self._access.routes_to(request.url), []
        for route in routes[:]:
            try:
                return self._responded(self._prepare(request, route).handle_request(request), route, routes)
            except httpx.TransportError as error:
                errors.append(error)
                if not verification_error(error):
                    break
        raise self._failure(errors, routes)

    def close(self) -> None:
        for transport in self._take_all():
            transport.close()


class AsyncTransport(_Routing[AsyncPlaintextTransport], httpx.AsyncBaseTransport):
    def __init__(self, credentials: Credentials) -> None:
        super().__init__(credentials, AsyncPlaintextTransport)

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        for outdated in self._take_outdated():
            await outdated.aclose()
        routes, errors = self._access.routes_to(request.url), []
        for route in routes[:]:
            try:
                return self._responded(await self._prepare(request, route).handle_async_request(request), route, routes)
            except httpx.TransportError as error:
                errors.append(error)
                if not verification_error(error):
                    break
        raise self._failure(errors, routes)

    async def aclose(self) -> None:
        for transport in self._take_all():
            await transport.aclose()
