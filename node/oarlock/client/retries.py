"""Retries a request on the members until one of them responds or the timeout expires.

This module does no I/O. It yields steps for `sync.py` and `aio.py` to perform. A step is either an attempt or a pause.

* The timeout covers all attempts. If a member stays silent, the next attempt starts while the first one stays open. An
  unresponsive member therefore cannot use up the timeout, and a slow member can still respond.
* All attempts of a write that can take effect carry the same idempotency key, so the write is applied at most once.
  For the same reason, they all have the same caller.
* An error has the outcome `not_applied` only if it is certain that no attempt was applied.
* A rejected token or a wrong URL is final, unless the credentials or the endpoints have changed since the attempt.
* A write that may have been applied is never repeated in a cluster that has replaced its own (`cluster_identity.py`),
  because that cluster may have the write's effect without its idempotency key.

The cluster rejects an unknown UUIDv7 that is five minutes old by the leader's clock, and reports that age. The client
derives the leader's time from the age, and dates its next keys accordingly (safety rule 30, idempotency records).

* A rejection holds only for its own attempt. A delayed attempt may reach a leader with a different clock, which accepts
  the same key. A write therefore gets a new key only if all its attempts have ended without effect.
* A proxy can give up on a silent member and repeat the request, which hides an attempt. A late response therefore also
  rules out a new key.
* The cluster cannot reject a late retry whose key is dated in the future, so the client limits its retries itself.
"""

import contextlib
import secrets
import time
from collections.abc import Callable, Generator
from typing import Any, NamedTuple

import httpx

from oarlock.client.cluster_identity import CLUSTER_HEADER, clusters_in, only_in, status_in
from oarlock.client.endpoints import Endpoints
from oarlock.client.http_requests import build_request
from oarlock.client.pools import ClientClosed
from oarlock.client.responses import (
    error_of,
    is_from_member,
    is_members_error,
    is_temporary,
    is_temporary_status,
    is_wrong_address,
    may_be_outdated,
    unreachable,
    verification_error,
)
from oarlock.errors import Compacted, Error, Lost

CONNECT_SECONDS = 2.0
ATTEMPT_SECONDS = 2.0
"""How long the client waits for a member's response before it starts another attempt. The wait grows after each
timeout, so that attempts do not pile up.
"""
ATTEMPT_GROWTH = 1.5
UPLOAD_BYTES_PER_SECOND = 100_000  # A large request may be waiting for admission, and a copy would prolong that wait.
LONGEST_SECONDS = 24 * 3600.0  # the limit for any single wait, because the timeout may be infinite
LATE_SECONDS = 0.05  # extra time after the deadline, in which open attempts can report whether they were sent at all
LAST_ATTEMPT_SECONDS = 0.5  # if a write was certainly not applied, a retry starts only if this much time is left
FIRST_PAUSE_SECONDS = 0.05
LAST_PAUSE_SECONDS = 1.0
UNVERIFIED_ROUNDS = 4  # A new client gives up after this many rounds in which its CA has verified no server.

KEY_LIFETIME_SECONDS = 240.0  # The cluster remembers a key for a minute longer, which leaves a retry time to arrive.
PROMPT_SECONDS = 1.0  # No proxy is expected to give up on a member sooner.
CORRECTION_SECONDS = 300.0  # The leader's time is then forgotten, because nothing tells when its clock is set back.
MAX_KEYS = 3  # for one write

HEARTBEAT_SECONDS = 1
"""The interval at which a member is asked to send heartbeats while a watch is idle or a lock request is waiting."""

BEFORE_THE_LOG = (401, 403, 507)
"""The HTTP statuses with which a member rejects a write before it looks up the write's idempotency key.

Such a status therefore does not reveal whether another attempt of the write was applied.
"""

WRITE = "oarlock.write"  # the extension of an httpx request that holds its `WriteIdentity`

PROBE_PATH = "/v1/permissions"
QUICK_SECONDS = 0.1

STATUS_PATH = "/v1/status"
SURVEY_SECONDS = 0.5  # An unresponsive member delays a client's first call by this time.


class AttemptStep(NamedTuple):
    """Tells the I/O layer to send this request, and then to wait for at most `seconds`.

    The wait ends early when this attempt, or an earlier attempt of the same `call`, gets a response or fails.
    """

    method: str
    url: str
    headers: dict[str, str]
    content: bytes
    seconds: float
    deadline: float = float("inf")  # for the complete response, on the monotonic clock
    call: object = None  # a step of a different call abandons all open attempts
    # If True, the request is a waiting command, which may take effect at any time until the connection is closed.
    is_waiting_command: bool = False
    may_be_slow: bool = False  # If True, the attempt must stay open after `seconds`, even if that takes a thread.
    write: WriteIdentity | None = None

    def build(self, seconds: float | None = None) -> httpx.Request:
        """Builds the HTTP request, which times out if the member sends nothing for `seconds`.

        By default, `seconds` is the time left until the deadline.
        """
        if seconds is None:
            seconds = min(max(self.deadline - time.monotonic(), 0.001), LONGEST_SECONDS)
        timeout = {"connect": min(seconds, CONNECT_SECONDS), "read": seconds, "write": seconds}
        request = build_request(self.method, self.url, self.headers, self.content, timeout)
        request.extensions[WRITE] = self.write
        return request


class PauseStep(NamedTuple):
    """Tells the I/O layer to wait for `seconds`, or until an attempt of the same `call` gets a response or fails."""

    seconds: float
    call: object = None


class AttemptResult(NamedTuple):
    request: AttemptStep
    result: httpx.Response | httpx.HTTPError

    @property
    def was_definitive(self) -> bool:
        """True once the `Retrier` has accepted this result as a member's final response to the request."""
        return isinstance(self.result, httpx.Response) and "definitive" in self.result.extensions

    @property
    def ends_wait(self) -> bool:
        """True if this attempt belongs to a `Client.waiting(...).do(...)` call, and the command has succeeded.

        The command has taken effect, so the caller must get its result even if the client was closed in the meantime.
        """
        return self.request.is_waiting_command and isinstance(self.result, httpx.Response) and self.result.is_success


type Steps[T] = Generator[AttemptStep | PauseStep, AttemptResult | None, T]
"""A client call, written as a generator that yields request attempts and pauses for the I/O layer to perform.

Several attempts can be in flight at once. After each step, the I/O layer resumes the generator with the result of an
attempt that has finished, or with None if no attempt has.
"""


def check_between_steps(check: Callable[[], None], attempt: AttemptStep | None) -> None:
    """Calls `check`. If the client has been closed, a write that `attempt` may have applied gets an unknown outcome.

    A lock request and a waiting command are exempt, because closing the client is a way to end their wait.
    """
    try:
        check()
    except ClientClosed:
        write = None if attempt is None or attempt.is_waiting_command else attempt.write
        if write is None or write.outlives_key or not write.may_be_applied:
            raise
        message = "the client was closed while the write was running, so the write may have been applied"
        raise Error(message, code="client_closed", outcome="unknown") from None


class CallerChanged(httpx.ConnectError):
    """An attempt was not sent, because the cluster would not recognize it as a retry."""


class WriteIdentity:
    """Holds the idempotency key of one write, and records whether any attempt of the write may have been applied.

    Set `outlives_key` for a lock request, which is repeated for as long as the client waits.
    """

    def __init__(self, *, outlives_key: bool = False) -> None:
        self.key = ""  # It is set before the first attempt.
        self.created_at = self.unapplied_at = time.monotonic()  # No attempt was applied before `unapplied_at`.
        self.may_be_applied = False  # also true while an attempt is in flight, because the call may be canceled then
        self.may_have_hidden_attempt = False
        self.cluster = ""  # the cluster of the latest attempt, if it is known
        self.caller: str | bytes = ""  # the caller of the attempts that may be applied, if they have a credential
        self.outlives_key = outlives_key

    def send_as(self, caller: str | bytes) -> None:
        """Records the caller of an attempt. Raises CallerChanged, because a key belongs to one caller.

        A lock request is exempt, because its earlier entry in the queue merely expires.
        """
        if caller and self.caller not in ("", caller) and not self.outlives_key:
            raise CallerChanged("the credentials have changed")
        self.caller = caller or self.caller

    def is_too_late(self, now: float) -> bool:
        """Returns True if the cluster may forget an applied attempt before a retry arrives."""
        return self.may_be_applied and not self.outlives_key and now - self.unapplied_at > KEY_LIFETIME_SECONDS


class KeyClock:
    """Dates the keys of one client. Threads share this object, whose only attribute is replaced atomically."""

    def __init__(self) -> None:
        self._reading = (0, float("-inf"))  # the leader's Unix milliseconds, and the monotonic time of that reading

    def new_key(self) -> str:
        leader_ms, read_at = self._reading
        seconds = time.monotonic() - read_at
        return _uuid7_at(leader_ms + int(seconds * 1000)) if seconds < CORRECTION_SECONDS else uuid7()

    def learn(self, key: str, response: httpx.Response) -> bool:
        """If the response rejects `key` as too old, takes the leader's time from it, and returns True."""
        try:
            problem = response.json() if response.status_code == 409 else None
        except ValueError:
            return False
        match problem:
            case {"code": "idempotency_expired", "key_age_seconds": int(age_seconds)}:
                self._reading = int(key[:8] + key[9:13], 16) + 1000 * age_seconds, time.monotonic()
                return True
        return False


class Retrier:
    def __init__(self, endpoints: Endpoints, timeout: float, *, surveys: bool = False) -> None:
        if not isinstance(timeout, (int, float)) or not timeout > 0:
            raise ValueError(f"timeout must be a positive number of seconds, not {timeout!r}")
        self.endpoints, self.timeout = endpoints, timeout
        self.key_clock = KeyClock()
        self._surveys, self._survey_until = surveys, 0.0

    def survey(self) -> Steps[None]:
        """Asks all endpoints of a new client for their cluster. Raises Error if they belong to different clusters.

        Otherwise, the order of the URLs would decide which cluster a program uses. The client also learns at which URLs
        it may follow a restore. Concurrent calls wait for the first call's survey.
        """
        until = self._survey_until
        while self._needs_survey() and until == self._survey_until and time.monotonic() < until:
            yield PauseStep(SURVEY_SECONDS / 50)
        if not self._needs_survey():
            return
        urls = self.endpoints.urls
        self._survey_until = deadline = time.monotonic() + min(SURVEY_SECONDS, self.timeout / 4)
        try:
            statuses = yield from _statuses(urls, deadline)
            self.endpoints.cluster.adopt(clusters_in(statuses))
            if self.endpoints.confirmed:  # The members respond to calls, so a further survey would not help either.
                self.endpoints.cluster.surveyed_urls = urls
        finally:
            self._survey_until = 0.0

    def _needs_survey(self) -> bool:
        urls = self.endpoints.urls
        return self._surveys and len(urls) > 1 and urls != self.endpoints.cluster.surveyed_urls

    def send(
        self,
        method: str,
        path: str | Callable[[], str],
        content: bytes | Callable[[], bytes] = b"",
        headers: dict[str, str] | None = None,
        *,
        write: WriteIdentity | None = None,
        wait: float = 0.0,
        longest: float = LONGEST_SECONDS,
        timeout: float | None = None,
        is_waiting_command: bool = False,
        may_be_slow: bool = False,
        is_final: Callable[[Error], bool] | None = None,
    ) -> Steps[httpx.Response]:
        """Sends a request with retries, and returns a member's response, which may be an error response.

        Raises Error if no attempt gets a definitive response.

        `path` and `content` may be functions, which are called for each attempt. `wait` is how long a healthy member
        may delay its response on purpose, as it does for a lock request. After that delay, the client waits at most
        `longest` more seconds before it starts the next attempt. `timeout` replaces the client's timeout. Pass
        `is_waiting_command=True` for a command that the member keeps pending after it has raised `NotYet`. Such
        a command can take effect at any time until its connection is closed. `is_final` selects further error
        responses that are returned instead of being retried.

        If `headers` name a cluster (`only_in`) that has been replaced, a GET raises Compacted, and any other request
        raises Lost. The code is then `cluster_changed`.
        """
        timeout = self.timeout if timeout is None else timeout
        deadline = time.monotonic() + timeout + wait
        if CLUSTER_HEADER not in (headers or {}):  # A survey must not delay a keepalive.
            yield from self.survey()
        if write and not write.key:
            write.key = self.key_clock.new_key()
        attempt_seconds = min(ATTEMPT_SECONDS, timeout / 4, longest / 2)
        # Retry sooner if there is only one URL. It may be a load balancer that keeps picking an unresponsive member.
        if len(self.endpoints.urls) == 1:
            attempt_seconds = min(attempt_seconds, ATTEMPT_SECONDS / 2)
        if not callable(content):
            attempt_seconds = max(attempt_seconds, min(len(content) / UPLOAD_BYTES_PER_SECOND, timeout / 2))
        prompt_seconds = PROMPT_SECONDS + (wait if is_waiting_command else 0.0)
        call, pause = _Call(self, write, attempt_seconds, prompt_seconds, is_final), FIRST_PAUSE_SECONDS
        reply: AttemptResult | None = None
        while True:
            for url in call.next_round():
                remaining = deadline - time.monotonic()
                if call.errors and remaining <= 0:
                    break
                # Without jitter, clients would retry in lockstep, and a round-robin load balancer would send each
                # client to the same member every time.
                attempt_seconds = jittered(min(call.attempt_seconds, longest))
                body = content() if callable(content) else content
                seconds = max(0.001, min(wait + attempt_seconds, remaining))
                target = url + (path() if callable(path) else path)
                keyed = {**(headers or {}), **({"idempotency-key": write.key} if write else {})}
                keyed |= only_in(call.choose_cluster(method, keyed.get(CLUSTER_HEADER, "")))
                request = AttemptStep(
                    method, target, keyed, body, seconds, deadline, call, is_waiting_command, may_be_slow, write
                )
                call.started(url, request)
                if (reply := (yield request)) is None:
                    call.record_timeout(url)
                elif (response := call.ended(reply)) is not None:
                    return response
            # If the deadline interrupted a retry, the outcome would change from "not_applied" to "unknown".
            margin = min(LAST_ATTEMPT_SECONDS, timeout / 4) if write and not write.may_be_applied else 0.0
            if time.monotonic() + pause + margin >= deadline or not call.may_succeed_later():
                break
            if reply is None:  # the wait for the silent member has already served as the pause
                continue
            if (reply := (yield PauseStep(jittered(pause), call))) and (response := call.ended(reply)) is not None:
                return response
            pause = min(2 * pause, LAST_PAUSE_SECONDS)
        while call.open and (remaining := deadline + LATE_SECONDS - time.monotonic()) > 0:
            reply = yield PauseStep(min(remaining, LONGEST_SECONDS), call)
            if reply and (response := call.ended(reply)) is not None:
                return response
        raise call.give_up()


class _Call:
    """Tracks the attempts of one request: which are still in flight, and the latest error of each endpoint."""

    def __init__(
        self,
        retrier: Retrier,
        write: WriteIdentity | None,
        attempt_seconds: float,
        prompt_seconds: float,
        is_final: Callable[[Error], bool] | None,
    ) -> None:
        self._is_final_error = is_final
        self._endpoints, self._write, self.attempt_seconds = retrier.endpoints, write, attempt_seconds
        self._key_clock, self._prompt_seconds, self._keys = retrier.key_clock, prompt_seconds, 1
        # Maps the id() of a request to the request, its endpoint, its start time and `Endpoints.urls` at that time.
        self.open: dict[int, tuple[AttemptStep, str, float, list[str]]] = {}
        self.errors: dict[str, Error] = {}  # the latest error of each endpoint, oldest first
        self._mismatch: tuple[Error, str, str, str] | None = None  # the latest such error, and its arguments
        self._unknown = write is not None and write.may_be_applied
        self._is_outdated = False  # True if an attempt has failed with credentials that have since been replaced
        self._unverified = 0  # the number of consecutive attempts that failed to verify the server's certificate

    def next_round(self) -> list[str]:
        """Returns the endpoints to try."""
        if self._is_outdated:
            self.errors, self._is_outdated, self._unverified = {}, False, 0
        return self._endpoints.in_order()

    def may_succeed_later(self) -> bool:
        if self._is_outdated:
            return True
        has_wrong_ca = not self._endpoints.confirmed and self._unverified >= UNVERIFIED_ROUNDS * len(self.errors)
        return not has_wrong_ca and any(map(is_temporary, self.errors.values()))

    def choose_cluster(self, method: str, required: str) -> str:
        """Returns the cluster for the next attempt. Raises Error if the request must not follow a replacement."""
        cluster, write = self._endpoints.cluster, self._write
        if write and write.may_be_applied and write.cluster:
            if cluster.has_replaced(write.cluster):
                reason = "the cluster was replaced while the write was unconfirmed; read the current state"
                raise Error(reason, code="cluster_changed", outcome="unknown", status=410)
            return write.cluster
        if cluster.has_replaced(required):
            kind, subject = (Compacted, "revision") if method == "GET" else (Lost, "lock or lease")
            raise kind(f"the {subject} belongs to a cluster that has been replaced", code="cluster_changed")
        chosen = required or cluster.id
        if write:
            write.cluster = chosen
        return chosen

    def started(self, url: str, request: AttemptStep) -> None:
        """Raises Error if the attempt must not be sent."""
        now, write = time.monotonic(), self._write
        if write and write.is_too_late(now):
            reason = (
                "the write has been unconfirmed for so long that a repeat could apply it twice; read the current state"
                " before you write again"
            )
            raise Error(reason, code="idempotency_expired", outcome="unknown", status=409)
        if write and not write.may_be_applied:
            write.unapplied_at, write.caller = now, ""
        self.open[id(request)] = request, url, now, self._endpoints.urls
        self._update_write()

    def record_timeout(self, url: str) -> None:
        self._record_failure(url, unreachable(url, httpx.ReadTimeout("timed out")), timed_out=True)

    def ended(self, reply: AttemptResult) -> httpx.Response | None:
        """Records that an attempt has ended. Returns its response, or None if the request should be retried.

        Raises Error if a write gets one of the statuses in `BEFORE_THE_LOG`. The member has then rejected the write
        without looking up its idempotency key, so the response does not show whether an earlier attempt was applied.
        """
        _, url, started_at, urls = self.open.pop(id(reply.request))
        result, has_changed = reply.result, self._endpoints.changed_since(urls)
        self._unverified = self._unverified + 1 if verification_error(result) else 0
        if isinstance(result, CallerChanged):
            reason = (
                "the client's credentials have changed to a different name while a write was unconfirmed, so a repeat"
                " could apply it twice; read the current state before you write again. To avoid this, name the"
                " successor of the token NAME as NAME__2"
            )
            raise Error(reason, code="caller_changed", outcome="unknown")
        if isinstance(result, httpx.HTTPError):
            self._endpoints.cluster.observe(url, "")
            error = unreachable(url, result)
        elif mismatch := self._check_cluster(url, reply.request, result):
            error = mismatch
        elif has_changed and not result.is_success and may_be_outdated(error_of(result)):
            error = error_of(result)
        elif self._corrects_key(result, time.monotonic() - started_at):
            reason = "the leader's clock is ahead of this host's, so the write needed a new idempotency key; try again"
            error = Error(reason, code="clock_skew", retryable=True, status=503)
        elif self._is_final(url, result):
            self._endpoints.responded(url, result.headers)
            result.extensions["definitive"] = True
            if self._write and result.status_code in BEFORE_THE_LOG:
                self._update_write()
                raise self.with_outcome(error_of(result))
            result.extensions["sent_at"] = started_at
            result.extensions["undecided"] = self._unknown or bool(self.open)
            return result
        else:
            error = error_of(result)
        self._is_outdated |= has_changed
        self._unknown = self._unknown or error.outcome == "unknown"
        self._update_write()
        self._record_failure(url, error, timed_out=isinstance(result, httpx.TimeoutException))
        return None

    def _check_cluster(self, url: str, request: AttemptStep, response: httpx.Response) -> Error | None:
        """Records the cluster of a response. Returns an error if the request was meant for a different cluster."""
        cluster, found = self._endpoints.cluster, response.headers.get(CLUSTER_HEADER, "")
        cluster.observe(url, found, has_served=not is_temporary_status(response.status_code))
        expected = request.headers.get(CLUSTER_HEADER) or cluster.id
        if self._write:
            self._write.cluster = self._write.cluster or expected
        if not found or not expected or found == expected:
            return None
        error = cluster.mismatch(url, found, expected)
        self._mismatch = error, url, found, expected
        error.outcome = "unknown" if response.is_success else error_of(response).outcome
        return error

    def _corrects_key(self, response: httpx.Response, seconds: float) -> bool:
        """Replaces a key that was rejected as too old, and returns True, unless any attempt with it may take effect."""
        write = self._write
        if write is None:
            return False
        write.may_have_hidden_attempt |= seconds >= self._prompt_seconds
        if not self._key_clock.learn(write.key, response) or self._keys == MAX_KEYS:
            return False
        if self._unknown or self.open or write.may_have_hidden_attempt:
            return False
        write.key, self._keys = self._key_clock.new_key(), self._keys + 1
        return True

    def _is_final(self, url: str, response: httpx.Response) -> bool:
        if response.is_success:
            return is_from_member(response)
        error = error_of(response)
        if self._is_final_error is not None and self._is_final_error(error):
            return True
        if is_wrong_address(error):  # if the address is known to be right, the cluster really lacks this route
            return is_members_error(error) and (is_from_member(response) or self._endpoints.is_member(url))
        return not is_temporary(error)

    def _record_failure(self, url: str, error: Error, *, timed_out: bool) -> None:
        self._endpoints.failed(url, timed_out=timed_out)
        if timed_out:
            self.attempt_seconds = min(self.attempt_seconds * ATTEMPT_GROWTH, LONGEST_SECONDS)
        self.errors.pop(url, None)
        self.errors[url] = error

    def _update_write(self) -> None:
        if self._write:
            self._write.may_be_applied = self._unknown or bool(self.open)

    def give_up(self) -> Error:
        """Returns the error to raise. The call forgets it, because a reference cycle would keep the request's body."""
        errors, self.errors = self.errors, {}
        error, mismatch, self._mismatch = most_informative(list(errors.values())), self._mismatch, None
        if mismatch and error is mismatch[0]:  # Another call may have followed a restore since that response.
            error = self._endpoints.cluster.mismatch(*mismatch[1:])
        return self.with_outcome(error)

    def with_outcome(self, error: Error) -> Error:
        error.outcome = "unknown" if self._write and self._write.may_be_applied else "not_applied"
        return error


def _statuses(urls: list[str], deadline: float) -> Steps[dict[str, dict[str, Any]]]:
    """Requests the status from all URLs concurrently, and returns the statuses that arrive before the deadline."""
    call, replies = object(), list[AttemptResult]()
    for url in urls:
        if reply := (yield AttemptStep("GET", url + STATUS_PATH, {}, b"", 0.0, deadline, call, may_be_slow=True)):
            replies.append(reply)
    while len(replies) < len(urls) and (remaining := deadline - time.monotonic()) > 0:
        if reply := (yield PauseStep(remaining, call)):
            replies.append(reply)
    statuses = {}
    for request, result in replies:
        with contextlib.suppress(ValueError):  # The call's own request reports what is wrong with an endpoint.
            if isinstance(result, httpx.Response) and (status := status_in(result)):
                statuses[request.url.removesuffix(STATUS_PATH)] = status
    return statuses


def wait_while_responsive[T](steps: Steps[T], path: str) -> Steps[T]:
    """Performs `steps`, whose attempts are POST requests for `path`, and extends the wait for each attempt.

    This keeps the client from repeating a slow query on other members. The client normally starts another attempt when
    a member stays silent. For a query, it first sends that member a cheap request. If the member responds and has a
    leader, it is working on the query, so the client continues to wait.
    """
    try:
        step = next(steps)
        while True:
            reply = (yield from _attempt(step, path)) if isinstance(step, AttemptStep) else (yield step)
            step = steps.send(None if reply is None or _is_probe(reply) else reply)
    except StopIteration as end:
        result: T = end.value
        return result


def _attempt(attempt: AttemptStep, path: str) -> Steps[AttemptResult | None]:
    reply = yield attempt
    url = attempt.url.removesuffix(path) + PROBE_PATH
    while (reply is None or _is_probe(reply)) and (seconds := _next_wait(attempt)) > 0:
        reply = yield AttemptStep("GET", url, {}, b"", seconds / 2, attempt.deadline, attempt.call)
        if reply is None or not _is_probe(reply) or not _has_leader(reply):
            break
        reply = yield PauseStep(_next_wait(attempt), attempt.call)
    return reply


def _next_wait(attempt: AttemptStep) -> float:
    return max(0.0, min(attempt.seconds, attempt.deadline - time.monotonic()))


def _is_probe(reply: AttemptResult) -> bool:
    return reply.request.method == "GET" and reply.request.url.endswith(PROBE_PATH)


def _has_leader(reply: AttemptResult) -> bool:
    response = reply.result
    return isinstance(response, httpx.Response) and response.is_success and bool(response.headers.get("oarlock-leader"))


def sent_at(response: httpx.Response) -> float:
    """Returns the monotonic time at which the successful attempt started."""
    timestamp: float = response.extensions["sent_at"]
    return timestamp


def is_undecided(response: httpx.Response) -> bool:
    """Returns True if the request that got `response` was sent several times, and another attempt's outcome is unknown.

    That other attempt may have been applied already, or may still be applied.
    """
    return bool(response.extensions["undecided"])


def most_informative(errors: list[Error]) -> Error:
    """Chooses the error to report after several failed attempts.

    A member's own error is preferred to a network error or a proxy's error page. Among equals, the latest is chosen.
    """
    if not errors:
        return Error("no endpoint is given; pass the URL of a member, or set OARLOCK_ENDPOINTS", code="no_endpoint")
    return max(reversed(errors), key=lambda error: (is_members_error(error), is_temporary(error)))


def jittered(seconds: float) -> float:
    return seconds * (0.5 + secrets.randbelow(1000) / 2000)


def uuid7() -> str:
    """Returns a new version 7 UUID (RFC 9562, section 5.7) as a string, for use as an `Idempotency-Key`.

    The cluster remembers an idempotency key only for a limited time. A version 7 UUID contains its creation time, so a
    member can tell when a key is old enough to have been forgotten. The member then rejects the request, because it
    might otherwise apply the write twice. The clients generate such a key for each write automatically.
    """
    return _uuid7_at(time.time_ns() // 1_000_000)


def _uuid7_at(unix_ms: int) -> str:
    number = unix_ms << 80 | secrets.randbits(80)
    number = number & ~(0xF << 76) | 7 << 76
    number = number & ~(0x3 << 62) | 2 << 62
    text = f"{number:032x}"
    return "-".join((text[:8], text[8:12], text[12:16], text[16:20], text[20:]))
