"""The operator's client for the admin API on a member's peer port (2380).

Each request carries the cluster token as a bearer token. The request and response models are in
`oarlock.wire.admin_models`.

The client connects to the Pod's IP address instead of its DNS name, because a resolver may cache a negative response
for 30 seconds. It never retries a request. If a member returns an error, the resulting `MemberError` carries the
member's message, error code and HTTP status.
"""

import asyncio
import ssl
from collections import OrderedDict
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from urllib.parse import quote

import httpx
from pydantic import BaseModel, ValidationError

from oarlock.base.http_clients import AsyncHttpClient
from oarlock.cluster.copy_time import copy_seconds
from oarlock.quorum_recovery.steps import AdminCall
from oarlock.tls import TlsError, client_context, load_pair, pem
from oarlock.tls.ca import issue
from oarlock.wire import admin_models, auth_models
from oarlock.wire.problem import Problem

from . import names
from .api.status import BLOCKED
from .state.observed import Endpoint

CONNECTED = "connection.connect_tcp.complete"  # httpcore reports this step before the TLS handshake.
MAX_TLS_CLIENTS = 1000
CLIENT_CERTIFICATE_DAYS = 2  # validity of the operator's client certificate, which is reissued every day
POLL_SECONDS = 0.05
IMPOSSIBLE_TOKEN = "quorum-check".ljust(129, "-")  # No token or user can have a name of more than 128 bytes.


class MemberError(Exception):
    """A member rejected a request or did not respond. `code` is the member's error code, or `unreachable`.

    `is_blocked` is True if the member's port accepted a new connection, but nothing responded on it.
    """

    def __init__(self, why: str, code: str = "unreachable", status: int = 0, *, is_blocked: bool = False):
        super().__init__(why)
        self.why = why
        self.code = code
        self.status = status
        self.is_blocked = is_blocked


class MemberClient:
    """Sends admin requests. All plaintext clusters share one HTTP client. Each cluster with TLS has its own client."""

    def __init__(self, http: httpx.AsyncClient):
        self._http = http
        self._tls_clients: OrderedDict[object, httpx.AsyncClient] = OrderedDict()

    async def close(self) -> None:
        for client in (self._http, *self._tls_clients.values()):
            await client.aclose()

    async def status(self, endpoint: Endpoint) -> admin_models.StatusResponse:
        return await self._call("GET", "status", endpoint, admin_models.StatusResponse)

    async def barrier(self, endpoint: Endpoint) -> admin_models.BarrierResponse:
        """Performs a linearizable read. It has its own timeout, because the timeout for clients may be shorter."""
        call = f"barrier?timeout_seconds={endpoint.timing.read_seconds}"
        return await self._call("GET", call, endpoint, admin_models.BarrierResponse)

    async def watch_new_entry(self, leader: Endpoint) -> AsyncGenerator[tuple[int, admin_models.StatusResponse]]:
        """Appends a log entry, and repeatedly yields its index and the leader's status, until the read timeout.

        The entry revokes a token that cannot exist, which changes nothing, and works with every state machine and on
        a full disk. The admin API of release 0.7 has no other way to append an entry without an effect. If a client's
        entry comes first, the index is that entry's. If the leader accepts no writes, the index is that of its last
        entry, because a restart may be the repair.
        """
        last_index = (await self.status(leader)).last_index
        try:
            await self.revoke(leader, IMPOSSIBLE_TOKEN)
        except MemberError as error:
            if not error.status:  # After any response, the status shows whether the entry was appended.
                raise
        loop = asyncio.get_running_loop()
        deadline = loop.time() + leader.timing.read_seconds
        while loop.time() < deadline:
            status = await self.status(leader)
            yield min(last_index + 1, status.last_index), status
            await asyncio.sleep(POLL_SECONDS)

    async def bootstrap(
        self, endpoint: Endpoint, request: admin_models.BootstrapRequest
    ) -> admin_models.BootstrapResponse:
        return await self._call("POST", "bootstrap", endpoint, admin_models.BootstrapResponse, request)

    async def configure(
        self, endpoint: Endpoint, request: admin_models.ConfigurationRequest
    ) -> admin_models.ConfigurationResponse:
        return await self._call("PUT", "configuration", endpoint, admin_models.ConfigurationResponse, request)

    async def transfer(
        self, endpoint: Endpoint, request: admin_models.TransferRequest
    ) -> admin_models.TransferResponse:
        return await self._call("POST", "transfer", endpoint, admin_models.TransferResponse, request)

    async def drain(self, endpoint: Endpoint, request: admin_models.DrainRequest) -> admin_models.DrainResponse:
        """Starts, renews or ends a drain. The member responds immediately."""
        return await self._call("POST", "drain", endpoint, admin_models.DrainResponse, request)

    async def snapshot(self, endpoint: Endpoint) -> admin_models.SnapshotResponse:
        """Takes a snapshot, or waits for the snapshot in progress, and returns when it is durable."""
        return await self._call("POST", "snapshot", endpoint, admin_models.SnapshotResponse)

    async def reset(self, endpoint: Endpoint, request: admin_models.ResetRequest) -> admin_models.ResetResponse:
        return await self._call("POST", "reset", endpoint, admin_models.ResetResponse, request)

    async def step(self, endpoint: Endpoint, call: AdminCall) -> BaseModel | None:
        """Sends one request of a quorum recovery."""
        method = "GET" if call.body is None else "POST"
        path = call.path.removeprefix("/admin/")
        if call.response_type is not None:
            return await self._call(method, path, endpoint, call.response_type, call.body)
        await self._send(method, path, endpoint, call.body)
        return None

    async def notes(self, endpoint: Endpoint, request: admin_models.NotesRequest) -> None:
        await self._send("PUT", "notes", endpoint, request)

    async def tokens(self, endpoint: Endpoint) -> auth_models.TokensResponse:
        return await self._call("GET", "tokens", endpoint, auth_models.TokensResponse)

    async def issue(self, endpoint: Endpoint, request: auth_models.TokenRequest) -> auth_models.TokenResponse:
        return await self._call("POST", "tokens", endpoint, auth_models.TokenResponse, request)

    async def revoke(self, endpoint: Endpoint, name: str) -> None:
        """Revokes a token. A token that does not exist is not an error."""
        try:
            await self._send("DELETE", f"tokens/{quote(name, safe='')}", endpoint, None)
        except MemberError as error:
            if error.code != "token_not_found":
                raise

    async def switch(self, endpoint: Endpoint, request: auth_models.AuthRequest) -> auth_models.AuthResponse:
        return await self._call("POST", "access", endpoint, auth_models.AuthResponse, request)

    @asynccontextmanager
    async def snapshot_file(self, endpoint: Endpoint, state_bytes: int) -> AsyncIterator[httpx.Response]:
        """Yields a response that streams a fresh snapshot. Raises MemberError if the request fails."""
        client, headers = await self._client(endpoint), {"Authorization": f"Bearer {endpoint.token}"}
        url, extensions = f"{url_of(endpoint, names.PEER_PORT)}/admin/snapshot", _build_extensions(endpoint)
        timeout = httpx.Timeout(copy_seconds(state_bytes), connect=5.0)  # The member first copies its state.
        try:
            async with client.stream("GET", url, headers=headers, timeout=timeout, extensions=extensions) as response:
                if not response.is_success:
                    await response.aread()
                    raise _parse_error_response(response)
                yield response
        except httpx.HTTPError as error:
            raise _convert_transport_error(error) from error

    async def _call[Response: BaseModel](
        self,
        method: str,
        call: str,
        endpoint: Endpoint,
        response_type: type[Response],
        request: BaseModel | None = None,
    ) -> Response:
        response = await self._send(method, call, endpoint, request)
        try:
            return response_type.model_validate_json(response.content)
        except ValidationError as error:
            why = f"the member's response to /admin/{call} is not valid: {error.errors()[0]['msg']}"
            raise MemberError(why, "bad_answer") from error

    async def _send(self, method: str, call: str, endpoint: Endpoint, request: BaseModel | None) -> httpx.Response:
        headers = {"Authorization": f"Bearer {endpoint.token}"}
        timing = endpoint.timing
        seconds = timing.read_seconds if method == "GET" else timing.change_seconds
        content = None
        if request is not None:
            headers["Content-Type"] = "application/json"
            content = request.model_dump_json(exclude_none=True)
        steps: set[str] = set()

        async def trace(step: str, _: object) -> None:
            steps.add(step)

        try:
            response = await (await self._client(endpoint)).request(
                method,
                f"{url_of(endpoint, names.PEER_PORT)}/admin/{call}",
                headers=headers,
                content=content,
                timeout=httpx.Timeout(seconds, connect=timing.read_seconds / 3),
                extensions={**_build_extensions(endpoint), "trace": trace},
            )
        except httpx.HTTPError as error:
            # A reused connection also times out if its Node is off, and a change may simply take long.
            if isinstance(error, httpx.TimeoutException) and call == "status" and CONNECTED in steps:
                raise MemberError(BLOCKED, is_blocked=True) from error
            raise _convert_transport_error(error) from error
        if response.is_success:
            return response
        raise _parse_error_response(response)

    async def _client(self, endpoint: Endpoint) -> httpx.AsyncClient:
        """Returns an HTTP client that trusts the cluster's CAs and, if possible, presents a client certificate.

        When more than `MAX_TLS_CLIENTS` clients are cached, the least recently used client is closed.
        """
        if not endpoint.host:
            return self._http
        now = datetime.now(UTC)
        cluster = endpoint.host.partition(".")[2], endpoint.authorities, endpoint.signer, now.date()
        if cluster not in self._tls_clients:
            context = _build_tls_context(endpoint.authorities)
            if endpoint.signer is not None:
                # This certificate identifies the operator, so that members can log who made a change.
                load_pair(
                    context, *issue(endpoint.signer, names.MANAGER, [names.MANAGER], now, CLIENT_CERTIFICATE_DAYS)
                )
            self._tls_clients[cluster] = AsyncHttpClient(verify=context, trust_env=False)
        self._tls_clients.move_to_end(cluster)
        if len(self._tls_clients) > MAX_TLS_CLIENTS:
            await self._tls_clients.popitem(last=False)[1].aclose()
        return self._tls_clients[cluster]


def url_of(endpoint: Endpoint, port: int) -> str:
    host = f"[{endpoint.ip}]" if ":" in endpoint.ip else endpoint.ip
    return f"{'https' if endpoint.host else 'http'}://{host}:{port}"


def _build_extensions(endpoint: Endpoint) -> dict[str, str]:
    return {"sni_hostname": endpoint.host} if endpoint.host else {}


def _convert_transport_error(error: httpx.HTTPError) -> MemberError:
    what = "did not respond in time" if isinstance(error, httpx.TimeoutException) else "cannot be reached"
    return MemberError(f"the member {what} ({type(error).__name__}{f': {error}' if str(error) else ''})")


def _parse_error_response(response: httpx.Response) -> MemberError:
    try:
        problem = Problem.model_validate_json(response.content)
    except ValidationError:
        return MemberError(f"the member responded with HTTP {response.status_code}", "no_problem", response.status_code)
    return MemberError(problem.detail, problem.code, response.status_code)


def _build_tls_context(authorities: str) -> ssl.SSLContext:
    """Returns a TLS context that trusts these CAs. Raises MemberError if they are missing or invalid."""
    try:
        return client_context(pem.certificates(authorities.encode(), "ca.crt"))
    except ssl.SSLError, TlsError:
        raise MemberError("the operator has no valid CA certificate to verify the members", "no_authority") from None
