"""Who sends a request, and what that one may do. With access rights off, everybody may do everything.

Rules of this module:
* A token is looked up where a request arrives, and its rights are checked there. That it still is there is checked
  again where a command is applied, and before a read is answered.
* A refusal says which right is missing. It never tells an unknown token from a wrong one.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple, NoReturn

from oarlock.api.http.errors import ApiError
from oarlock.logs import log
from oarlock.machine.command import ANYBODY, MEMBER, Status
from oarlock.machine.permissions import Rights
from oarlock.runtime.auth_gate import ALONE_SECONDS, UNKNOWN, settled
from oarlock.runtime.errors import no_leader
from oarlock.runtime.node import Node
from oarlock.runtime.status import contact_age

KNOWN_SECONDS: Final = 1.0
MOST_KNOWN: Final = 10_000

CALLER_KEY: Final = "oarlock.caller"
"""Where the scope of a request to the framework's routes keeps its caller, while access rights are on."""


class Caller(NamedTuple):
    """`number`: of the token. `rights` None: every one."""

    number: int
    rights: Rights | None

    def reads(self, key: bytes) -> None:
        """Also all keys that begin with it. This and the others raise 403."""
        if self.rights is not None and not self.rights.may_read(key):
            _forbid("read", key)

    def writes(self, key: bytes) -> None:
        if self.rights is not None and not self.rights.may_write(key):
            _forbid("write", key)

    def locks(self, name: bytes) -> None:
        if self.rights is not None and not self.rights.may_lock(name):
            _forbid("lock", name)

    def sees_lock(self, name: bytes) -> None:
        if self.rights is not None and not self.rights.may_read(name + b"/"):
            self.locks(name)

    def calls(self, name: str) -> None:
        if self.rights is not None and not self.rights.may_call(name):
            raise _forbidden(f"this token may not call {name}: an administrator gives that right with --call {name}")

    def makes_leases(self) -> None:
        if self.rights is not None and not (self.rights.admin or self.rights.write or self.rights.lock):
            raise _forbidden("this token may write and lock nothing, and so it has no use for a lease")

    def administers(self) -> None:
        if self.rights is not None and not self.rights.admin:
            raise _forbidden("this is for administrators: it takes a token that was made with --admin")


REPLACED: Final = "access rights have been changed meanwhile: try again"

EVERYBODY: Final = Caller(ANYBODY, None)
OURSELVES: Final = Caller(MEMBER, None)


class RequestHeaders(dict[bytes, bytes]):
    """Those that the applications know, and who has sent them."""

    __slots__ = ("accepts_json", "caller", "id_line", "plain", "took_effect")

    def __init__(self, headers: Mapping[bytes, bytes] | None = None) -> None:
        super().__init__(headers or ())
        self.caller = EVERYBODY
        self.plain = False  # nothing in them changes what a write does
        self.accepts_json = False
        self.id_line = b""  # for the answer, if the client gave a valid request id
        self.took_effect = False  # the request may have changed something, so no error of it may say `not_applied`


def caller_of(node: Node, authorization: bytes | None) -> Caller | None:
    """None: nobody whom this member knows. Raises Refused as long as it cannot tell."""
    access = settled(node)
    if not access.on:
        return EVERYBODY
    age = contact_age(node, node.host.monotonic())
    if age is None or age > ALONE_SECONDS:
        raise no_leader("this member has heard no leader for long, and cannot tell who may do what: use another one")
    scheme, _, secret = (authorization or b"").partition(b" ")
    token = access.find(secret.strip(), node.host.wall_ms()) if scheme.lower() == b"bearer" else None
    return Caller(token.number, token.rights) if token is not None else None


class Callers:
    """Who has asked lately, by what was sent: a token is hashed once a second. (A dictionary compares secrets only if
    their keyed hashes are equal, so its time tells nothing of them.)"""

    def __init__(self, node: Node) -> None:
        self._node, self._access, self._until = node, node.access, 0.0
        self._known: dict[bytes, Caller] = {}

    def find(self, authorization: bytes | None) -> Caller | None:
        """As `caller_of`."""
        now = self._node.loop.time()
        if self._access is not self._node.access or now > self._until:
            self._known.clear()
            self._access, self._until = self._node.access, now + KNOWN_SECONDS
        if authorization is None or authorization not in self._known:
            caller = caller_of(self._node, authorization)
            if caller is None or authorization is None or len(self._known) >= MOST_KNOWN:
                return caller
            self._known[authorization] = caller
            token = self._node.access.numbers.get(caller.number)
            if token is not None and token.expires_ms:  # the cache must not outlive a token in it
                self._until = min(self._until, now + (token.expires_ms - self._node.host.wall_ms()) / 1000)
        return self._known[authorization]


def check_still(node: Node, caller: Caller) -> None:
    """Raises 401 for whoever was known when the request arrived, and is no more; 503 for who has other rights now."""
    if is_over(node, caller):
        raise ending(node, caller)


def is_over(node: Node, caller: Caller) -> bool:
    """Not as long as this member cannot tell: it knew the caller a moment ago."""
    return node.access is not UNKNOWN and node.access.refuses(caller.number, node.host.wall_ms())


def ending(node: Node, caller: Caller) -> ApiError:
    """What whoever `is_over` is told."""
    if node.access.refusal(caller.number) is Status.REPLACED:
        return ApiError(503, "rights_changed", REPLACED, retryable=True)
    return unauthorized(given=True)


def note(node: Node, caller: Caller, action: str, **what: object) -> None:
    """What an administrator does stands in the log of the member that was asked."""
    token = node.access.numbers.get(caller.number)
    by = token.name if token is not None else "the cluster's token" if caller is OURSELVES else "anybody"
    log.info("administrative_action", action=action, by=by, **what)


def unauthorized(*, given: bool) -> ApiError:
    if given:
        why = "this token is not known: it is misspelt, has expired, or was revoked"
    else:
        why = "a token is needed: Authorization: Bearer TOKEN; the commands take --token or OARLOCK_CLIENT_TOKEN"
    return ApiError(401, "unauthenticated", why, headers=[(b"www-authenticate", b'Bearer realm="oarlock"')])


def _forbid(right: str, key: bytes) -> NoReturn:
    shown = key[:64].decode("utf-8", "backslashreplace")
    raise _forbidden(f"this token may not {right} {shown!r}: an administrator gives that right with --{right} PREFIX")


def _forbidden(why: str) -> ApiError:
    return ApiError(403, "forbidden", why)
