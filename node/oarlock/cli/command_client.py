"""Defines the client that the `oarlock` CLI commands use. It is not part of the public API.

`CommandClient` is a `Client`, and its inherited methods retry until their timeout. Its own methods `read` and `write`
retry as described below. The commands `get`, `put`, `delete`, `list` and `token` follow the rules below (see
docs/use/command-line.md):

* A failed write is retried on the next member in only three cases: it was never sent, it is safe to repeat (it is
  idempotent or has an idempotency key), or it was certainly not applied. See safety rule 8 (write outcomes).
* If a request is safe to repeat, the client goes through the list of endpoints a fixed number of times.
* If there are several endpoints, the client first probes them with a one-second timeout until one responds. An
  unresponsive member therefore normally delays the request by only a second.
* A request that gets 401 is sent once more if the credentials have changed in the meantime.
* A wrong URL is reported immediately, because waiting or trying another member would not correct it.
* All requests go to one cluster. They do not follow a restore, because they may depend on earlier responses.
"""

import time
from collections.abc import Generator, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import httpx
import msgspec

from oarlock.base.http_clients import HttpClient
from oarlock.client import diagnostics
from oarlock.client.calls import JSON
from oarlock.client.cluster_identity import CLUSTER_HEADER, Clusters, only_in
from oarlock.client.diagnostics import CONNECT_SECONDS, GATEWAY
from oarlock.client.endpoints import Endpoints
from oarlock.client.http_requests import HEADERS
from oarlock.client.responses import check_response
from oarlock.client.retries import MAX_KEYS, PROMPT_SECONDS, KeyClock, WriteIdentity, is_undecided
from oarlock.client.sync import Client
from oarlock.errors import CallError, WrongEndpoint

SILENCE_SECONDS = 15.0  # the longest wait for the next bytes of a response
ROUNDS = 4  # how often all endpoints are tried for a request that may be repeated
PAUSE_SECONDS = 0.5  # multiplied by the number of failed rounds
RETRY_SECONDS = 30.0  # No further round starts after this time.
PROBE_SECONDS = (1.0, 3.0)  # Probe timeouts. The second is for slow networks, and is used only if no member responded.
RECORDED = (404, 409, 412)  # If a retried write gets one of these errors, its first attempt also changed nothing.
MISDIRECTED = 421  # The member belongs to a different cluster, and has done nothing.
TEMPORARY = (429, *GATEWAY)  # Another member, or a later attempt, may succeed.


class _RetryWithNewCredentials(httpx.Auth):
    def __init__(self, endpoints: Endpoints) -> None:
        self._endpoints = endpoints

    def auth_flow(self, request: httpx.Request) -> Generator[httpx.Request, httpx.Response]:
        urls = self._endpoints.urls
        if (yield request).status_code == 401 and self._endpoints.changed_since(urls):
            yield request


class CommandClient(Client):
    def __init__(self, *urls: str, token: str | None = None) -> None:
        super().__init__(*urls, token=token)
        # Duplicates are kept, because users repeat the URL of a load balancer to get retries.
        self._urls = self._credentials.access.listed_urls
        self._ordered: list[str] | None = None
        self._cluster = ""

    @property
    def urls(self) -> list[str]:
        """The URLs without passwords. They change if the credentials directory does."""
        if set(listed := self._credentials.current().listed_urls) != set(self._urls):
            self._urls, self._ordered = listed, None
        return list(self._urls)

    @property
    def has_several_endpoints(self) -> bool:
        return len(self._urls) > 1

    def prefer(self, urls: list[str], clusters: Clusters) -> None:
        """Sets the order in which the same URLs are tried, and adopts the one cluster that a survey has found."""
        self._calls.endpoints.cluster.adopt(clusters)
        self._cluster = self._calls.endpoints.cluster.id
        if urls != self._urls:
            self._urls, self._ordered = urls, None
            for url in urls[1:]:
                self._calls.endpoints.avoid(url)

    # -- leases and transactions, which retry until the timeout -----------------------------------------------------

    def transact(self, body: bytes) -> dict[str, Any]:
        return self.run(self._calls.transact(body))

    def write_batch(self, writes: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Returns the result of each write. Bytes are sent as base64."""
        steps = self._calls.send(
            "POST", "/v1/batch", msgspec.json.encode({"writes": writes}), JSON, write=WriteIdentity()
        )
        results: list[dict[str, Any]] = msgspec.json.decode(check_response(self.run(steps)).content)["results"]
        return results

    def grant_lease(self, ttl: float) -> str:
        return self.run(self._calls.grant(ttl))

    def renew_lease(self, lease: str) -> None:
        self.run(self._calls.keep_alive(lease))

    def revoke_lease(self, lease: str) -> None:
        self.run(self._calls.revoke(lease))

    def list_leases(self) -> list[dict[str, Any]]:
        return self.run(self._calls.leases())

    # -- requests with a fixed number of rounds ---------------------------------------------------------------------

    def read(self, path: str, *, headers: Mapping[str, str] | None = None) -> httpx.Response:
        """Sends a GET request with retries, and returns the final response, which may be an error response.

        Raises CallError if no attempt gets a definitive response.
        """
        return self._request("GET", path, b"", headers or {}, write=False, repeat=True)

    def write(
        self,
        method: str,
        path: str,
        content: bytes = b"",
        *,
        headers: Mapping[str, str] | None = None,
        idempotent: bool = False,
    ) -> httpx.Response:
        """Sends a write.

        If an attempt has an unknown outcome, the write is retried only if it is `idempotent` or has an idempotency key.
        """
        headers = headers or {}
        repeat = idempotent or "idempotency-key" in headers
        return self._request(method, path, content, headers, write=True, repeat=repeat)

    def write_once(self, method: str, path: str) -> httpx.Response:
        """Sends a write with a new UUIDv7 key, which it corrects as `client/retries.py` describes."""
        self.ordered_urls()  # The probe must not make the response look late.
        clock = KeyClock()
        for _ in range(MAX_KEYS):
            key, started_at = clock.new_key(), time.monotonic()
            response = self.write(method, path, headers={"idempotency-key": key})
            may_be_applied = is_undecided(response) or time.monotonic() - started_at >= PROMPT_SECONDS
            if not clock.learn(key, response) or may_be_applied:
                break
        return response

    @contextmanager
    def connection(self, silence_seconds: float = SILENCE_SECONDS) -> Iterator[httpx.Client]:
        """Yields an httpx client that uses a connection from the pool, and this client's token and CA."""
        transport = self._pools.borrow()
        try:
            yield HttpClient(
                transport=transport,
                headers=HEADERS,
                timeout=httpx.Timeout(silence_seconds, connect=CONNECT_SECONDS),
                auth=_RetryWithNewCredentials(self._calls.endpoints),
                trust_env=False,
            )
        finally:
            for unused in self._pools.give_back(transport):
                unused.close()

    def ordered_urls(self) -> list[str]:
        """Returns the URLs in the user's order, except that members which have not responded in time come last."""
        urls = self.urls
        if self._ordered is None:
            with self.connection() as http:
                self._ordered = _responsive_first(urls, http)
        return list(self._ordered)

    def _send(self, method: str, url: str, path: str, content: bytes, headers: Mapping[str, str]) -> httpx.Response:
        with self.connection() as http:
            response = http.request(
                method, url + path, content=content or None, headers={**headers, **only_in(self._cluster)}
            )
        if response.is_success and (found := response.headers.get(CLUSTER_HEADER)):
            self._cluster = self._cluster or found
            if found != self._cluster:  # Release 0.7 ignores the request's header, and names its cluster in a list.
                raise WrongEndpoint(f"{url} belongs to a different cluster: check the URL", reason="other_cluster")
        return response

    def _request(
        self, method: str, path: str, content: bytes, headers: Mapping[str, str], *, write: bool, repeat: bool
    ) -> httpx.Response:
        last: CallError | None = None
        self.ordered_urls()  # The probe does not count towards the time for retries.
        end = time.monotonic() + RETRY_SECONDS
        for attempt in range(ROUNDS if repeat else 1):
            if attempt and time.monotonic() > end:
                break
            if attempt:
                time.sleep(PAUSE_SECONDS * attempt)
            for url in self.ordered_urls():
                try:
                    response = self._send(method, url, path, content, headers)
                    diagnostics.check_port(url, response, write=write)
                    temporary = response.status_code == MISDIRECTED or (repeat and response.status_code in TEMPORARY)
                    try_next = temporary or diagnostics.another_member_may_apply(response)
                    is_decisive = response.is_success or response.status_code in RECORDED
                    if not try_next and (is_decisive or last is None or not last.unknown):
                        response.extensions["undecided"] = last is not None and last.unknown
                        return response
                    error, final = diagnostics.call_error(response, write=write, url=url), not try_next
                except CallError as e:
                    error, final = e, not repeat or isinstance(e, WrongEndpoint)
                except httpx.InvalidURL as e:
                    error, final = CallError(f"an argument cannot be sent to {url}: {e}", reason="usage"), True
                except (httpx.ConnectError, httpx.ConnectTimeout) as e:  # The request was never sent.
                    error = diagnostics.connect_failed(url, e, write=write)
                    if last is not None:
                        continue
                    final = isinstance(error, WrongEndpoint)
                except httpx.HTTPError as e:
                    error = diagnostics.no_response(url, e, write=write)
                    final = not repeat or isinstance(error, WrongEndpoint)
                    if isinstance(e, httpx.TimeoutException):
                        self._ordered = sorted(self.ordered_urls(), key=url.__eq__)
                if last is None or not last.unknown:  # A later rejection says nothing about an earlier attempt.
                    last = error
                if final:
                    raise last
        assert last is not None, "there is at least one attempt"
        raise last


def _responsive_first(urls: list[str], client: httpx.Client) -> list[str]:
    """Returns the URLs in the given order, except that URLs which fail a probe come last.

    If a member's process is suspended, the member accepts connections but never responds. A request to that member
    would wait for its whole timeout, and a write would end with an unknown outcome.
    """
    for seconds in PROBE_SECONDS if len(urls) > 1 else ():
        failed: list[str] = []
        timed_out = False
        for url in urls:
            try:
                if client.get(f"{url}/v1/status", timeout=seconds).status_code not in GATEWAY:
                    return sorted(urls, key=failed.__contains__)
                failed.append(url)
            except httpx.TimeoutException:
                failed.append(url)
                timed_out = True
            except httpx.HTTPError:
                pass  # The real request will fail just as quickly, and will report a wrong scheme or certificate.
        if not timed_out:
            break
    return list(urls)
