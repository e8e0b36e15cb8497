"""Runs a command of a custom state machine. This module does no I/O.

If the command raises `NotYet`, the client can wait for the command to succeed.

* The client waits with a series of short requests. With one long request, a proxy might close the connection, and the
  client would not notice an unresponsive member. Each response has a `wait_order`, which is the call's position among
  the waiting calls. The next request sends that value back, so the call keeps its position.
* The cluster normally does not store the result `not_yet`, so the idempotency key stays unused. A delayed earlier
  attempt with that key could therefore still take effect after the client has received `not_yet`. To prevent that, the
  client sends a request with `last_attempt=true`. The cluster stores the result of that request even if it is
  `not_yet`, so no other attempt with the same key can take effect.
* The client switches to a new idempotency key only when no attempt with the old key can still take effect. See safety
  rule 8 (write outcomes).
"""

import logging
import time
from typing import Any

import httpx

from oarlock.client.encoding import query_of
from oarlock.client.responses import is_members_error, is_temporary, result_of
from oarlock.client.retries import LAST_PAUSE_SECONDS, PauseStep, Retrier, Steps, WriteIdentity, is_undecided
from oarlock.client.typed_calls import EncodedCall
from oarlock.errors import Error, Rejected

log = logging.getLogger("oarlock.client")

REQUEST_SECONDS = 5.0  # the longest wait of one request
SHORTEST_REQUEST_SECONDS = 1.0


class CommandCall:
    """Runs one state machine command, and waits for up to `wait_seconds` while the command raises `NotYet`."""

    def __init__(self, retrier: Retrier, call: EncodedCall, wait_seconds: float) -> None:
        self._retrier, self._call = retrier, call
        self._until = time.monotonic() + wait_seconds
        self._write = WriteIdentity()
        self._order = 0
        self._request_seconds = REQUEST_SECONDS
        self._warned = False

    def run(self) -> Steps[Any]:
        """Returns the command's result. Raises NotYet only if no attempt has taken effect and none ever will."""
        while True:
            response = yield from self._respond(last=False)
            if (order := _wait_order(response)) is None:
                return self._result(response)
            self._order = order
            if self._write.may_be_applied:
                self._request_seconds = max(
                    self._request_seconds / 2, SHORTEST_REQUEST_SECONDS
                )  # for impatient proxies
                response = yield from self._respond(last=True)
                if _problem(response).get("code") != "not_yet":
                    return self._result(response)
            if self._left() <= 0:
                return self._result(response)
            self._write = WriteIdentity()

    def _left(self) -> float:
        return self._until - time.monotonic()

    def _respond(self, *, last: bool) -> Steps[httpx.Response]:
        """Sends the command, and returns a member's response. During an outage, retries until the wait time is over."""
        while True:
            try:
                response = yield from self._send(last)
            except Error as error:
                is_outage = is_temporary(error) and (self._retrier.endpoints.confirmed or is_members_error(error))
                if not is_outage or self._left() <= 0:
                    raise
                if not self._warned:
                    log.warning("Still waiting for %s, but the cluster is unavailable: %s", self._call.path, error)
                self._warned = True
                yield PauseStep(max(0.0, min(self._left(), LAST_PAUSE_SECONDS)))
                if not self._write.may_be_applied:
                    # A new key is used, because the old key would expire during a long outage.
                    self._write = WriteIdentity()
            else:
                self._write.may_be_applied, self._warned = is_undecided(response), False
                return response

    def _send(self, last: bool) -> Steps[httpx.Response]:
        wait = 0.0 if last else max(0.0, min(self._left(), self._request_seconds))
        end = time.monotonic() + wait

        def path() -> str:
            parameters = {"last_attempt": "true"} if last else {}
            if wait:  # Adding a millisecond keeps the request from ending just before the wait does.
                parameters["wait_seconds"] = f"{max(0.0, end - time.monotonic()) + 0.001:.3f}"
                parameters |= {"wait_order": str(self._order)} if self._order else {}
            return self._call.path + query_of(parameters)

        return self._retrier.send(
            "POST", path, self._call.body, self._call.headers, write=self._write, wait=wait, is_waiting_command=wait > 0
        )

    def _result(self, response: httpx.Response) -> Any:
        try:
            value, details = result_of(response)
        except Error as error:
            is_stored = isinstance(error, Rejected) or error.code == "machine_error"
            if self._write.may_be_applied and not is_stored:
                error.outcome, error.retryable = "unknown", False
            raise
        return self._call.result(value, details)


def _problem(response: httpx.Response) -> dict[str, Any]:
    try:
        body = response.json() if response.status_code == 409 else None
    except ValueError:
        return {}
    return body if isinstance(body, dict) else {}


def _wait_order(response: httpx.Response) -> int | None:
    """Returns the call's position among the waiting calls, or None if the response has no `wait_order`.

    Only a `not_yet` response can have that field. The field is omitted if the cluster has stored `not_yet` as the final
    result for the idempotency key.
    """
    order: int | None = _problem(response).get("wait_order")
    return order
