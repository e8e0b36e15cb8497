"""Converts responses to values and errors. This module does no I/O."""

import base64
import re
import ssl
from collections.abc import Iterable
from typing import Any, Literal, NamedTuple

import httpx

from oarlock.base.credentials_directory import HOW_TO_SUPPLY
from oarlock.client.endpoints import without_credentials
from oarlock.errors import Compacted, Conflict, Error, Held, Lost, MachineError, NotYet, Outcome, Rejected
from oarlock.tls import MAYBE_REJECTED, NOT_TLS, REMEDIES

ADVICE = "oarlock_advice"
"""The extension of a response that says where the client's URL or credentials came from. See `transports.py`."""

_KINDS: dict[str, type[Error]] = {
    "precondition_failed": Conflict,
    "held": Held,
    "stale_fence": Lost,
    "lease_not_found": Lost,
    "compacted": Compacted,
}
_TEMPORARY_STATUSES = (408, 421, 429, 502, 503, 504)
_WRONG_ADDRESS_CODES = ("http_error", "no_such_route", "method_not_allowed", "unauthorized", "tls_required")
# A member's messages about the clients' argument `ttl`. In a transaction, they start with the write's position.
_TTL_PROBLEM = re.compile(r"(?:then\[\d+\]\.)?(lease and )?ttl_seconds (must be a number|cannot be used together)")


class Item(NamedTuple):
    """A key and its value, as returned by `get` and `list`.

    * `key`: the key. Bytes that are not valid UTF-8 are represented as surrogate escapes.
    * `value`: the value, as bytes.
    * `revision`: the revision at which the key was last modified. Pass it as `if_revision` for a compare-and-swap.
    * `version`: the number of writes since the key was created, starting at 1.
    * `lease`: the ID of the lease that the key is attached to, or an empty string.
    """

    key: str
    value: bytes
    revision: int
    version: int
    lease: str = ""

    @property
    def text(self) -> str:
        """The value decoded as UTF-8. Raises `UnicodeDecodeError` if the value is not valid UTF-8."""
        return self.value.decode()


class Listing(list[Item]):
    """The list of items that `list` returns. Its attribute `revision` is the revision at which they were read.

    To follow the changes after this listing, watch with `since=revision + 1`.
    """

    def __init__(self, items: Iterable[Item] = (), revision: int = 0) -> None:
        super().__init__(items)
        self.revision = revision


class Change(NamedTuple):
    """A change to one key, as yielded by `watch`. All changes of one revision are yielded consecutively.

    * `type`: `"put"` or `"delete"`.
    * `key`: the key. Bytes that are not valid UTF-8 are represented as surrogate escapes.
    * `value`: the new value, as bytes. It is empty for a deletion.
    * `revision`: the revision of the change. Pass it as `since` to resume without missing the rest of that revision.
    * `version`: the number of writes since the key was created, or 0 for a deletion.
    * `lease`: the ID of the lease that the key is attached to, or an empty string.
    * `previous`: the value before the change, if the watch has `previous=True` and the key existed. Otherwise None.
    """

    type: Literal["put", "delete"]
    key: str
    value: bytes
    revision: int
    version: int = 0
    lease: str = ""
    previous: bytes | None = None

    @property
    def text(self) -> str:
        """The new value decoded as UTF-8. Raises `UnicodeDecodeError` if the value is not valid UTF-8."""
        return self.value.decode()


def check_response(response: httpx.Response) -> httpx.Response:
    if response.is_success:
        return response
    raise with_argument_names(error_of(response))


def with_argument_names(error: Error) -> Error:
    """Makes the error name the clients' argument `ttl`, instead of the HTTP API's field `ttl_seconds`."""
    if error.code == "invalid_argument" and _TTL_PROBLEM.match(error.message):
        error.message = _TTL_PROBLEM.sub(r"\1ttl \2", error.message)
        error.args = (error.message,)
    return error


def was_found(response: httpx.Response, absent: str) -> bool:
    """Returns True for a successful response, and False for an error whose code equals `absent`.

    Any other error is raised. That includes a 404 whose code is not `absent`, as from a proxy or a wrong URL.
    """
    if response.is_success:
        return True
    error = error_of(response)
    if error.code != absent:
        raise error
    return False


def result_of(response: httpx.Response) -> tuple[Any, Any]:
    """Returns the result of a command or query, and its details or None. Raises Rejected or Error if it failed."""
    if response.is_success:
        body = response.json()
        return body["result"], body.get("details")
    error = error_of(response)
    if error.status == 409 and error.outcome == "not_applied":
        if error.code == "not_yet":
            raise NotYet(error.message, retry_after=response.json().get("retry_after_seconds"))
        raise Rejected(error.message, code=error.code)
    if error.code in ("machine_error", "command_timeout", "query_timeout"):
        raise MachineError(error.message, code=error.code, outcome=error.outcome, status=error.status)
    raise error


def item_of(key: str, response: httpx.Response) -> Item | None:
    if not was_found(response, "key_not_found"):
        return None
    headers = response.headers
    try:  # a proxy that compresses the response marks the ETag as weak
        revision, version = int(headers["etag"].removeprefix("W/").strip('"')), int(headers["oarlock-version"])
    except KeyError, ValueError:
        reason = (
            f"the response from {_base_url(response)} has no usable ETag; configure the proxy to forward that header"
        )
        raise Error(reason, code="http_error", status=502) from None
    return Item(key, response.content, revision, version, headers.get("oarlock-lease", ""))


def change_in(event: dict[str, Any]) -> Change:
    """Decodes a watch event."""
    key = text_in(event, "key")
    previous = _bytes(event["prev"], "value") if "prev" in event else None
    if event["type"] == "delete":
        return Change("delete", key, b"", event["mod_revision"], previous=previous)
    value, version = _bytes(event, "value"), event["version"]
    return Change("put", key, value, event["mod_revision"], version, event.get("lease", ""), previous)


def text_in(holder: dict[str, Any], name: str) -> str:
    """Returns the JSON field `name` as text. If that field is absent, decodes the base64 field `<name>_b64` instead.

    Bytes that are not UTF-8 become surrogate escapes.
    """
    return _bytes(holder, name).decode("utf-8", "surrogateescape")


def _bytes(holder: dict[str, Any], name: str) -> bytes:
    if name in holder:
        text: str = holder[name]
        return text.encode()
    return base64.b64decode(holder.get(f"{name}_b64", ""))


def is_from_member(response: httpx.Response) -> bool:
    """Returns True if a successful response comes from a member.

    The status alone does not show this, because other web servers and login pages also return 200.
    """
    return "oarlock-member" in response.headers


def is_members_error(error: Error) -> bool:
    """Returns True if a member reported the error, and False for a network failure or a proxy's error page."""
    return error.code not in ("unreachable", "http_error")


def is_temporary(error: Error) -> bool:
    """Returns True if another member, or a later attempt, may succeed."""
    return error.status in _TEMPORARY_STATUSES or (error.code == "http_error" and error.status >= 500)


def is_temporary_status(status: int) -> bool:
    return status in _TEMPORARY_STATUSES


def is_wrong_address(error: Error) -> bool:
    """Returns True if the error shows that the request went to the wrong URL, so a retry there cannot help."""
    return error.code in _WRONG_ADDRESS_CODES and not is_temporary(error)


def may_be_outdated(error: Error) -> bool:
    """Returns True if different credentials or endpoints might avoid the error."""
    return error.code in ("unauthenticated", "certificate_required", "unreachable") or is_wrong_address(error)


def unreachable(url: str, error: httpx.HTTPError) -> Error:
    cause = (str(error) or type(error).__name__) + _tls_remedy(error)
    if url.startswith("https:") and isinstance(error, (httpx.ReadError, httpx.RemoteProtocolError)):
        cause = f"{cause.rstrip('.')}. {MAYBE_REJECTED}"
    if notes := notes_of(error):
        cause = cause.rstrip(".") + notes
    never_sent = isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout))
    return Error(
        f"{without_credentials(url)} did not respond: {cause}",
        code="unreachable",
        outcome="not_applied" if never_sent else "unknown",
        retryable=True,
        status=503,
    )


def _tls_remedy(error: httpx.HTTPError) -> str:
    if unverified := verification_error(error):
        default = f"Give the CA certificate with ca_file=... or OARLOCK_CA_FILE, or {HOW_TO_SUPPLY}"
        return f". {REMEDIES.get(unverified.verify_code, default)}"
    return ". This port does not use TLS; use http://" if getattr(_tls_error(error), "reason", "") in NOT_TLS else ""


def _tls_error(error: BaseException | None) -> ssl.SSLError | None:
    while error is not None and not isinstance(error, ssl.SSLError):
        error = error.__context__
    return error


def verification_error(error: object) -> ssl.SSLCertVerificationError | None:
    """Returns the cause of a connection attempt that failed because the server's certificate was not accepted."""
    cause = _tls_error(error) if isinstance(error, httpx.ConnectError) else None
    return cause if isinstance(cause, ssl.SSLCertVerificationError) else None


def notes_of(error: httpx.HTTPError) -> str:
    """Returns the sentences to append that say where the URL or the CA came from."""
    return "".join(f". {note}" for note in getattr(error, "__notes__", ()))


def advice_of(response: httpx.Response, code: str) -> str:
    """Returns the sentences to append to an error with this code that say where the URL or the token came from."""
    advice = response.extensions.get(ADVICE) if code in ("unauthenticated", "tls_required") else None
    return f". {advice}" if advice else ""


def error_of(answer: httpx.Response) -> Error:
    """Returns the `Error` for an unsuccessful `httpx.Response`. Use it in programs that call the HTTP API directly.

    The error is returned, not raised. Depending on its code, it may be a `Conflict`, `Held`, `Lost` or `Compacted`. Its
    code is `http_error` if the response does not come from a member, as with a proxy's error page.
    """
    try:
        error = error_in(answer.json(), answer.status_code)
    except ValueError, KeyError, TypeError, AttributeError, RecursionError:
        return foreign_response(answer)
    advice = advice_of(answer, error.code)
    if is_wrong_address(error):
        reason = f"{_base_url(answer)} is the wrong scheme, port or path for this call. The member reports: {error}"
        return Error(reason + advice, code=error.code, outcome=error.outcome, status=error.status)
    if advice:
        error.message += advice
        error.args = (error.message,)
    return error


def foreign_response(response: httpx.Response) -> Error:
    status = response.status_code
    if status >= 500 or status in _TEMPORARY_STATUSES:
        remedy = "it probably comes from a proxy that cannot reach the member"
    elif status in (413, 414):
        remedy = "a proxy limits the size of requests; raise that limit"
    else:
        remedy = "check the endpoint's scheme, port and path"
    reason = f"{_base_url(response)} returned HTTP {status}, and the response is not from an Oarlock member; {remedy}"
    error = Error(reason, code="http_error", outcome="unknown", status=status)
    error.retryable = is_temporary(error)
    return error


def _base_url(response: httpx.Response) -> str:
    return without_credentials(str(response.url)).partition("?")[0][:200]


def error_in(problem: dict[str, Any], status: int) -> Error:
    code, outcome = problem["code"], problem["outcome"]
    message = problem.get("detail") or problem["title"]
    reported_outcome: Outcome = "not_applied" if outcome == "not_applied" else "unknown"
    kind = _KINDS.get(code, Error)
    error = kind(
        message, code=code, outcome=reported_outcome, retryable=problem.get("retryable") is True, status=status
    )
    if isinstance(error, Held):
        error.owner = text_in(problem, "owner") or text_in(problem, "value")
    return error
