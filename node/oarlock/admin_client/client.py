"""Finds the leader through the admin API, and changes the membership.

Each change is a compare-and-set on the configuration's ID. If the ID has changed since the client read it, the leader
rejects the change and appends nothing to the log. The client then reads the configuration again and retries. A change
with an unknown outcome is not retried. The user can read the configuration to find out whether that change was applied.
"""

import ssl
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
from pydantic import BaseModel, ValidationError

from oarlock.admin_client.membership_edits import Edit
from oarlock.base.http_clients import HttpClient
from oarlock.client.diagnostics import (
    CONNECT_SECONDS,
    NOT_APPLIED_SENTENCE,
    call_error,
    check_port,
    connect_failed,
    foreign_server,
    no_response,
    problem_of,
    trusted_context,
)
from oarlock.client.plaintext import PlaintextTransport
from oarlock.cluster.scope import may_follow
from oarlock.errors import CallError, WrongEndpoint
from oarlock.version import __version__
from oarlock.wire.admin_models import ConfigurationModel, Role, State, StatusResponse

POLL_SECONDS = 0.3
SILENT_SECONDS = 2.0  # An election takes about this long. After that, the command reports what it is waiting for.
STATUS_SECONDS = 5.0  # A member serves its status from memory.
SEARCH_SECONDS = 1.0  # The timeout per member when searching for the leader. It grows with each failed request.
MAX_SECONDS = 365 * 24 * 3600.0  # Sockets reject an infinite timeout.
MAX_CHANGE_SECONDS = 600.0  # The largest `timeout_seconds` that a member accepts.

NON_VOTING_STATES = (State.IDLE, State.REMOVED, State.STALE, State.CORRUPT, State.OUTDATED, State.FROZEN, State.COPIED)
"""A member in one of these states takes no part in elections. The client does not wait for it to report a leader."""


def http_client(token: str, timeout_seconds: float = 15.0, tls: ssl.SSLContext | None = None) -> httpx.Client:
    """Returns an HTTP client for the admin API. Raises CallError if the CA file cannot be used.

    The client ignores the proxy environment variables, because members are reached directly.
    """
    headers = {"user-agent": f"oarlock/{__version__}", "accept-encoding": "identity"}
    if token:
        headers["authorization"] = f"Bearer {token}"
    timeout = httpx.Timeout(timeout_seconds, connect=CONNECT_SECONDS)
    transport = PlaintextTransport(tls or trusted_context(), confirmed=set())
    return HttpClient(headers=headers, timeout=timeout, trust_env=False, transport=transport)


class AdminClient:
    """A client for a cluster's admin API. All waits end at `deadline`, which is a time on the monotonic clock.

    `token_file` is the file that the cluster token came from. If a member rejects the token, the error names this file.
    `on_pause` is called before each pause between attempts. If the client has to wait for a long time, it calls
    `on_waiting` once with the reason for the wait.
    """

    def __init__(
        self,
        urls: Sequence[str],
        client: httpx.Client,
        timeout_seconds: float,
        token_file: Path | None = None,
        on_pause: Callable[[], None] = lambda: None,
        on_waiting: Callable[[str], None] = lambda _: None,
    ) -> None:
        self.urls = list(urls)
        self.client = client
        self.seconds = min(timeout_seconds, MAX_SECONDS)
        self.deadline = time.monotonic() + self.seconds
        self.token_file = token_file
        self._on_pause, self._on_waiting = on_pause, on_waiting
        self._misses: Counter[str] = Counter()  # The number of consecutive failed status requests for each URL.

    # -- reading ----------------------------------------------------------------------------------------------------

    def status(self, url: str, seconds: float = STATUS_SECONDS) -> StatusResponse:
        """Returns the status of the member at `url`.

        Raises WrongEndpoint if the server is not a member or rejects the token, and CallError for any other failure.
        """
        self._misses[url] += 1
        try:
            response = self.client.get(f"{url}/admin/status", timeout=min(seconds, self.seconds))
        except (httpx.ConnectError, httpx.ConnectTimeout) as e:
            raise connect_failed(url, e) from None
        except httpx.HTTPError as e:
            raise no_response(url, e) from None
        self.check(url, response)
        del self._misses[url]
        if response.status_code != 200:
            raise call_error(response, write=False, url=url)
        try:
            return StatusResponse.model_validate_json(response.content)
        except ValidationError:
            raise foreign_server(url, response, write=False) from None

    def get[Model: BaseModel](self, url: str, path: str, response_type: type[Model]) -> Model:
        """Sends a request that changes nothing, without retrying. Raises CallError."""
        try:
            response = self.client.get(url + path, timeout=max(1.0, self.deadline - time.monotonic()))
        except httpx.HTTPError as e:
            raise no_response(url, e) from None
        self.check(url, response)
        if response.status_code != 200:
            raise call_error(response, write=False, url=url)
        try:
            return response_type.model_validate_json(response.content)
        except ValidationError:
            raise foreign_server(url, response, write=False) from None

    def try_status(self, url: str, seconds: float = STATUS_SECONDS) -> StatusResponse | None:
        try:
            return self.status(url, seconds)
        except CallError:
            return None

    def leader(self) -> tuple[str, StatusResponse]:
        """Returns the peer URL and the status of the leader. Raises CallError.

        If there is no leader, waits until one is elected or the deadline passes. Fails immediately if waiting cannot
        help, for example if the URLs are wrong or the members do not belong to a cluster.
        """
        started_at, has_reported_wait = time.monotonic(), False
        while True:
            errors: list[CallError] = []
            # `any_unreachable`: a member did not respond, and may still be starting. `electing`: a member may find a
            # leader.
            any_unreachable = electing = False
            for url in self._ordered_urls():
                try:
                    status = self.status(url, self._status_timeout(url))
                except CallError as e:
                    errors.append(e)
                    any_unreachable = any_unreachable or not isinstance(e, WrongEndpoint)
                    continue
                if status.role is Role.LEADER:
                    return url, status
                leader_url = _peer_url(status, status.leader)
                if leader_url is not None and leader_url != url:
                    leader_status = self.try_status(leader_url, self._status_timeout(leader_url))
                    if leader_status is not None and leader_status.role is Role.LEADER:
                        return leader_url, leader_status
                electing = electing or not (status.failed or status.state in NON_VOTING_STATES)
                errors.append(_no_leader_error(url, status))
            wrong_endpoints = [e for e in errors if isinstance(e, WrongEndpoint)]
            if not electing and (wrong_endpoints or not any_unreachable):
                raise (wrong_endpoints or errors)[0]
            if time.monotonic() - started_at > SILENT_SECONDS and not has_reported_wait:
                self._on_waiting(f"waiting for a leader: {'; '.join(map(str, errors))}")
                has_reported_wait = True
            if not self.pause():
                raise errors[-1]

    def configuration(self) -> ConfigurationModel:
        """Returns the leader's current configuration."""
        _, status = self.leader()
        assert status.configuration is not None, "a leader has a configuration"
        return status.configuration

    def _ordered_urls(self) -> list[str]:
        """Returns the peer URLs without duplicates. A URL comes last if its latest status request got no response."""
        return sorted(dict.fromkeys(self.urls), key=lambda url: self._misses[url] > 0)

    def _status_timeout(self, url: str) -> float:
        """Returns the timeout for a status request to one member.

        The timeout is short, so that an unresponsive member leaves enough time to try the other members.
        """
        if self._ordered_urls() == [url]:
            return STATUS_SECONDS
        return min(SEARCH_SECONDS * (1 + self._misses[url]), STATUS_SECONDS, self.seconds / 3)

    def check(self, url: str, response: httpx.Response, *, write: bool = False) -> None:
        """Raises WrongEndpoint if the member rejected the token, or if the response did not come from a peer port."""
        if response.status_code == 401 and problem_of(response)["code"] == "unauthorized":
            where = f" in {self.token_file}" if self.token_file is not None else ""
            text = f"{url} rejected the token{where}: use the cluster token that this member was started with"
            raise WrongEndpoint(text, reason="unauthorized")
        check_port(url, response, admin=True, write=write)

    # -- changing ---------------------------------------------------------------------------------------------------

    def change(self, edit: Edit, *, wait_on: Sequence[str] = ()) -> bool:
        """Applies `edit` to the current configuration with a compare-and-set. Returns False if no change was needed.

        Temporary errors are retried until the deadline. Examples are a missing leader, an overloaded member, and a
        concurrent change to the configuration. The error codes in `wait_on` count as temporary too.
        """
        while True:
            url, status = self.leader()
            configuration = status.configuration
            if configuration is None:
                raise CallError(f"the leader at {url} reported no configuration; this is a bug in Oarlock")
            voter_urls = [m.peer_url for m in configuration.voters if may_follow(status.peer_url, m.peer_url)]
            self.urls = list(dict.fromkeys([url, *voter_urls, *self.urls]))
            desired = edit(configuration)
            if desired is None:
                return False
            voters, learners = desired
            body = {
                "voters": [m.model_dump() for m in voters],
                "learners": [m.model_dump() for m in learners],
                "if_config": configuration.id,
            }
            remaining_seconds = min(max(1.0, self.deadline - time.monotonic()), MAX_CHANGE_SECONDS)
            try:
                response = self.client.put(
                    f"{url}/admin/configuration?timeout_seconds={remaining_seconds:.0f}",
                    json=body,
                    timeout=remaining_seconds + 2.0,
                )
            except (httpx.ConnectError, httpx.ConnectTimeout) as e:  # The request was not sent.
                if not self.pause():
                    raise connect_failed(url, e, write=True) from None
                continue
            except httpx.HTTPError as e:
                text = f"{no_response(url, e)}. The change may still be applied: check with `oarlock member list`"
                raise CallError(text, unknown=True, reason="no_answer") from None
            self.check(url, response, write=True)
            if response.status_code == 200:
                return True
            problem = problem_of(response)
            transient_codes = {"not_leader", "no_leader", "precondition_failed", "overloaded", "not_ready", *wait_on}
            if problem["code"] not in transient_codes or problem.get("outcome") != "not_applied" or not self.pause():
                raise call_error(response, write=True, url=url)

    def post[Model: BaseModel](
        self, url: str, path: str, body: dict[str, Any], response_type: type[Model], *, what: str
    ) -> Model:
        """Sends a request that changes something, without retrying. Raises CallError, which carries the outcome."""
        remaining_seconds = max(1.0, self.deadline - time.monotonic())
        try:
            response = self.client.post(url + path, json=body, timeout=remaining_seconds)
        except (httpx.ConnectError, httpx.ConnectTimeout) as e:
            raise connect_failed(url, e, write=True) from None
        except httpx.HTTPError as e:
            raise CallError(f"{what}: {no_response(url, e, write=True)}", unknown=True, reason="no_answer") from None
        self.check(url, response, write=True)
        if response.status_code not in (200, 201):
            raise call_error(response, write=True, url=url)
        try:
            return response_type.model_validate_json(response.content)
        except ValidationError:
            raise foreign_server(url, response, write=True) from None

    def wait_until(self, predicate: Callable[[ConfigurationModel], bool], what: str) -> None:
        """Polls the leader until it reports a committed configuration that satisfies the predicate `predicate`.

        Raises CallError on timeout. The error message uses `what` to say what the client was waiting for.
        """
        while True:
            _, status = self.leader()
            if status.configuration is not None and status.configuration.committed and predicate(status.configuration):
                return
            if not self.pause():
                raise CallError(f"timed out waiting for {what}, which continues in the background", unknown=True)

    def pause(self) -> bool:
        """Sleeps for one polling interval. Returns False without sleeping if the deadline has passed."""
        remaining_seconds = self.deadline - time.monotonic()
        if remaining_seconds <= 0:
            return False
        self._on_pause()
        time.sleep(min(POLL_SECONDS, remaining_seconds))
        return True


@contextmanager
def after_change(change: str) -> Iterator[None]:
    """Wraps the steps that follow a successful change, so that a failing step does not report that nothing changed.

    Any CallError in the block is raised again with the outcome "unknown", which determines the command's exit code.
    `change` describes the successful change, and is added to the error message.
    """
    try:
        yield
    except CallError as e:
        cause = str(e).replace(NOT_APPLIED_SENTENCE, "").rstrip(". ")
        raise CallError(
            f"{cause}. Before this error, {change}", unknown=True, reason=e.reason, problem=e.problem
        ) from None


def _no_leader_error(url: str, status: StatusResponse) -> CallError:
    if status.state is State.IDLE and status.known_cluster is not None:
        return CallError(f"{url} is Idle: {status.reason}", reason="not_bootstrapped")
    if status.state is State.IDLE:
        text = (
            f"{url} is Idle and does not belong to a cluster yet: create one with `oarlock cluster bootstrap`, or point"
            " --peer at a member of an existing cluster"
        )
        return CallError(text, reason="not_bootstrapped")
    return CallError(f"no leader is known at {url} ({status.state.value}: {status.reason})", reason="no_leader")


def _peer_url(status: StatusResponse, node_id: str | None) -> str | None:
    return next((url for member_id, url in status.peer_urls() if member_id == node_id), None)
