"""Authenticates callers and checks their permissions. While authentication is disabled, every caller is unrestricted.

When a request arrives, its token is looked up and its permissions are checked. The token may expire or be revoked while
the request is in progress. The token is therefore checked again when a command is applied, and before a read returns
data. A request continues if its token has only gained permissions, because all its earlier checks still hold.

A member that has a client CA also accepts a verified certificate instead of a secret. The member uses the certificate's
common name to look up a certificate token, which is a token without a secret. The client gets the permissions of that
token. While token authentication is disabled, a member with a client CA requires a certificate from every client.
A certificate from a token CA does not meet that requirement (see `tls/client_names.py`).

An error message names the missing permission, but never reveals whether the token's name or its secret was wrong.

Details of safety rule 36 (replicated permissions):

* After a change of permissions, a read or stream takes the token's new number only if the credentials are the same, the
  permissions include all old ones, and authentication is enabled. A lock waiter, an observer or a waiting command
  rechecks only the permission that it needs.
* A `Watch` stream without valid credentials never reaches the hub, and does not learn the revision.
* A read checks its token again after its heartbeat round. A member also waits for such a round before it rejects an
  unknown token, because it may not have applied the token's entry yet.
* Only an administrator sees the names of other tokens, so `GET /v1/load` requires one, and no metric names callers or
  prefixes. A key's history omits the names for other readers, and while authentication is disabled.
* A lease ID is no secret, because every reader of a key sees it. Using a lease requires permission to write or lock one
  of its keys, unless it has none. In etcd's API, reading only the remaining time needs no permission. Seeing its keys
  needs a permission for each, and from cluster version 6 on, so does revoking it or setting its TTL.
* With a client CA and authentication disabled, every client needs a certificate, on every protocol. Disabling
  authentication therefore closes the streams that have only a token.
* A certificate from a token CA (`--tls-token-ca`) can only select a certificate token, and counts as none while
  authentication is disabled. Each request and stream checks this, because authentication can be disabled long before a
  mounted file changes. The operator therefore never passes the CA of RaftUsers as a client CA.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from oarlock.base.event_logging import log
from oarlock.kv.encoding import prefix_end
from oarlock.kv.key_ranges import ONE_KEY, end_of_prefix, upper_bound
from oarlock.machine.auth.key_sets import covers
from oarlock.machine.auth.roles import RolePermissions, includes, is_restricted_user
from oarlock.machine.auth.tokens import AuthState, Token
from oarlock.machine.command import ANYBODY, MEMBER, Status
from oarlock.machine.permissions import Permissions
from oarlock.raft.options import SILENT_TIMEOUTS
from oarlock.runtime.auth_gate import ALONE_SECONDS, UNKNOWN
from oarlock.runtime.errors import no_leader
from oarlock.runtime.node import Node
from oarlock.runtime.status import contact_age
from oarlock.service.errors import PERMISSIONS_CHANGED, UNKNOWN_TOKEN, ServiceError
from oarlock.tls.client_names import is_from_client_ca

CACHE_SECONDS: Final = 1.0
MAX_CACHED: Final = 10_000
_PRINTED_KEY_BYTES: Final = 64
CERTIFICATE_REQUIRED: Final = (
    "this member requires a client certificate; connect with TLS, and present a certificate from its client CA"
    " (with the oarlock command or the Python client, set OARLOCK_CERT_FILE and OARLOCK_KEY_FILE)"
)


class Caller(NamedTuple):
    """The client of a request. `number` identifies its token, and `permissions` is None if the client is unrestricted.

    The `check_*` methods raise a ServiceError with the code `forbidden` if a permission is missing. `check_read` and
    `check_write` cover only one key, so an operation on a prefix must check the prefix.

    `lacks_certificate` is True if the member has a client CA and the client has no certificate from it. Such a client
    loses its access if token authentication is turned off, because the member then requires a certificate from every
    client.
    """

    number: int
    permissions: Permissions | None
    lacks_certificate: bool = False
    name: str = ""  # the name of the token
    token: Token | None = None

    def check_read(self, key: bytes) -> None:
        if self.permissions is not None and not self.permissions.may_read(key):
            raise _missing_permission(self, "read", key)

    def check_write(self, key: bytes) -> None:
        if self.permissions is not None and not self.permissions.may_write(key):
            raise _missing_permission(self, "write", key)

    def check_read_range(self, start: bytes, end: bytes) -> None:
        """Raises an error unless the caller may read the whole key range (see kv/key_ranges.py).

        For a token without roles, the range must lie within one prefix.
        """
        allowed = self.permissions
        if allowed is not None and not (allowed.admin or _may_read_range(allowed, start, end)):
            raise _missing_permission(self, "read", _common_prefix(start, end))

    def check_write_range(self, start: bytes, end: bytes) -> None:
        allowed = self.permissions
        if allowed is not None and not (allowed.admin or _may_write_range(allowed, start, end)):
            raise _missing_permission(self, "write", _common_prefix(start, end))

    def check_read_prefix(self, prefix: bytes) -> None:
        self.check_read_range(prefix, end_of_prefix(prefix))

    def check_write_prefix(self, prefix: bytes) -> None:
        self.check_write_range(prefix, end_of_prefix(prefix))

    def check_lock(self, name: bytes) -> None:
        if self.permissions is not None and not self.permissions.may_lock(name):
            raise _missing_permission(self, "lock", name)

    def check_view_lock(self, name: bytes) -> None:
        if self.permissions is not None and not _may_read_range(self.permissions, name + b"/", name + b"0"):
            self.check_lock(name)

    def check_call(self, name: str) -> None:
        if self.permissions is not None and not self.permissions.may_call(name):
            raise _forbidden(
                f"this token may not call {name}; an administrator can grant the permission with --call {name}"
            )

    def check_grant_lease(self) -> None:
        allowed = self.permissions
        if isinstance(allowed, RolePermissions) and (allowed.is_user or allowed.writable):
            return  # As in etcd, every user may create leases.
        if allowed is not None and not (allowed.admin or allowed.write or allowed.lock):
            raise _forbidden("this token may not create leases, because it has no write or lock permission")

    def check_admin(self) -> None:
        if self.permissions is not None and not self.permissions.admin:
            raise _forbidden("this operation requires an administrator token, which is created with --admin")


ANONYMOUS: Final = Caller(ANYBODY, None)
"""The unrestricted `Caller` that represents every client while authentication is disabled."""

CLUSTER: Final = Caller(MEMBER, None)
"""The caller that represents the member itself, or a client that has the cluster token."""


class Authenticator:
    """Finds the caller for a request's credentials. `secret_of` extracts the token from a protocol's credentials.

    Results are cached, so a token has to be hashed only about once per second, rather than for every request. The
    timing of a cache lookup reveals nothing about the cached secrets, for the following reason. The cache is a dict,
    which compares two secrets byte by byte only if their `hash()` values are equal. A client cannot predict these
    values, because Python seeds `hash()` randomly.
    """

    def __init__(self, node: Node, secret_of: Callable[[bytes], bytes | None]) -> None:
        self._node, self._secret_of = node, secret_of
        self._auth, self._cache_expires_at = node.auth.state, 0.0
        self._cached_callers: dict[tuple[bytes | None, str | None, type], Caller] = {}

    def find(self, credentials: bytes | None, certificate_name: str | None) -> Caller | None:
        """Returns the caller, or None for unknown credentials.

        If `credentials` is None, the caller is identified by the common name of its certificate instead.

        Raises RequestError if this member cannot check credentials, or if a required certificate is missing.
        """
        now = self._node.loop.time()
        if self._auth is not self._node.auth.state or now > self._cache_expires_at:
            self._cached_callers.clear()
            self._auth, self._cache_expires_at = self._node.auth.state, now + CACHE_SECONDS
        cache_key = credentials, certificate_name, type(certificate_name)  # A TokenOnlyName equals the plain name.
        if cache_key not in self._cached_callers:
            caller = self._look_up_caller(credentials, certificate_name)
            if caller is None or len(self._cached_callers) >= MAX_CACHED:
                return caller
            self._cached_callers[cache_key] = caller
            token = self._node.auth.state.numbers.get(caller.number)
            if token is not None and token.expires_ms:  # The cache must expire no later than any token in it.
                self._cache_expires_at = min(
                    self._cache_expires_at, now + (token.expires_ms - self._node.host.wall_ms()) / 1000
                )
        return self._cached_callers[cache_key]

    def _look_up_caller(self, credentials: bytes | None, certificate_name: str | None) -> Caller | None:
        node = self._node
        auth = node.auth.known_state()
        if not auth.on:
            check_certificate(node, certificate_name)
            return ANONYMOUS
        if not can_check_tokens(node):
            raise no_leader(
                "this member cannot check tokens because it has been without a leader for too long; use another member"
            )
        return self._token_holder(auth, credentials, certificate_name)

    def find_without_leader(self, credentials: bytes | None, certificate_name: str | None) -> Caller | None:
        """Like `find`, but still accepts tokens when this member has been without a leader for a long time.

        The token may have been revoked without this member's knowledge. The client must therefore be shown nothing
        except the cluster's status. See safety rule 36 (replicated permissions).
        """
        auth = self._node.auth.known_state()
        if not auth.on:
            return self.find(credentials, certificate_name)
        return self._token_holder(auth, credentials, certificate_name)

    def _token_holder(self, auth: AuthState, credentials: bytes | None, certificate_name: str | None) -> Caller | None:
        node = self._node
        if credentials is None:
            from_client_ca = is_from_client_ca(certificate_name)
            token = auth.find_certified(certificate_name or "", node.host.wall_ms(), from_client_ca=from_client_ca)
        else:
            secret = self._secret_of(credentials)
            token = auth.find(secret, node.host.wall_ms()) if secret is not None else None
        if token is None:
            return None
        lacks_certificate = node.auth.has_client_ca and not is_from_client_ca(certificate_name)
        return Caller(token.number, token.rights, lacks_certificate, token.name, token)


def can_check_tokens(node: Node) -> bool:
    """Returns False if this member has been without a leader for so long that it may have missed a revocation."""
    driver, age = node.driver, contact_age(node.lifecycle, node.host.monotonic())
    if age is None and driver is not None and not driver.halted and (seconds := driver.leaderless_seconds) is not None:
        # This member was the leader, and stepped down some time after its last contact with a quorum.
        age = seconds + SILENT_TIMEOUTS * node.settings.election_timeout_seconds
    return age is not None and age <= ALONE_SECONDS


def check_certificate(node: Node, certificate_name: str | None) -> None:
    """Raises an error if the client presented no certificate although this member requires one."""
    if node.auth.has_client_ca and not node.auth.state.on and not is_from_client_ca(certificate_name):
        raise ServiceError("certificate_required", CERTIFICATE_REQUIRED)


def unknown_certificate(certificate_name: str) -> str:
    """Returns the error message for a verified certificate that matches no valid certificate token."""
    if not certificate_name:
        return "the client certificate does not have exactly one common name, so it matches no token; send a token"
    return (
        f"there is no valid certificate token for the common name {certificate_name[:128]!r};"
        " an administrator can create one with `oarlock token create NAME --certificate`"
    )


def check_still_valid(node: Node, caller: Caller) -> None:
    """Raises an error if the caller has lost its access since the request arrived."""
    if is_invalidated(node, caller):
        raise invalidation_error(node, caller)


def current_caller(node: Node, caller: Caller) -> Caller:
    """Works like `check_still_valid`, and returns the caller with the permissions that it has gained."""
    check_still_valid(node, caller)
    return with_current_permissions(node, caller)


def with_current_permissions(node: Node, caller: Caller) -> Caller:
    """Returns the caller with its token's current number and permissions, which may allow less than before.

    If the caller's credentials are no longer valid, returns the same caller, which every later check rejects. The
    caller also stays the same while authentication is disabled, because no check would notice a lost permission then.
    """
    auth = node.auth.state
    if caller.token is None or caller.number in auth.numbers or not auth.on:
        return caller
    token = auth.successor(caller.token, node.host.wall_ms())
    return caller if token is None else caller._replace(number=token.number, permissions=token.rights, token=token)


def is_invalidated(node: Node, caller: Caller) -> bool:
    """Returns True if the caller has lost its access since the request arrived.

    A caller loses access when its token becomes invalid or loses any permission. If the member has a client CA, a
    caller without a certificate also loses access when token authentication is turned off. The member then requires a
    certificate from every client.

    Returns False while this member does not know the authentication state. In that case, the check that was made when
    the request arrived still counts.
    """
    if caller.lacks_certificate and not node.auth.state.on:
        return True
    auth, wall_ms = node.auth.state, node.host.wall_ms()
    if auth is UNKNOWN or not auth.rejects(caller.number, wall_ms):
        return False
    if caller.token is None or (successor := auth.successor(caller.token, wall_ms)) is None:
        return True
    return not includes(successor.rights, caller.token.rights)


def invalidation_error(node: Node, caller: Caller) -> ServiceError:
    if caller.lacks_certificate and not node.auth.state.on:
        return ServiceError("certificate_required", CERTIFICATE_REQUIRED)
    is_replaced = node.auth.state.rejection(caller.number) is Status.REPLACED
    if is_replaced or with_current_permissions(node, caller) is not caller:
        return ServiceError("rights_changed", PERMISSIONS_CHANGED, retryable=True)
    return ServiceError("unauthenticated", UNKNOWN_TOKEN)


def audit(node: Node, caller: Caller, action: str, **details: object) -> None:
    """Logs an administrative action as an audit event. Only the member that received the request logs it."""
    actor = caller.name or ("the cluster's token" if caller is CLUSTER else "anybody")
    log.info("administrative_action", action=action, by=actor, **details)


def _may_read_range(allowed: Permissions, start: bytes, end: bytes) -> bool:
    if type(allowed) is RolePermissions:
        return covers(allowed.readable, start, upper_bound(start, end))
    return _within_one_prefix(allowed.read, start, end)


def _may_write_range(allowed: Permissions, start: bytes, end: bytes) -> bool:
    if type(allowed) is RolePermissions:
        return covers(allowed.writable, start, upper_bound(start, end))
    return _within_one_prefix(allowed.write, start, end)


def _within_one_prefix(prefixes: tuple[bytes, ...], start: bytes, end: bytes) -> bool:
    if end == ONE_KEY:
        return start.startswith(prefixes)
    upper = upper_bound(start, end)
    limits = (prefix_end(prefix) for prefix in prefixes if start.startswith(prefix))
    return any(limit is None or (upper is not None and upper <= limit) for limit in limits)


def _common_prefix(start: bytes, end: bytes) -> bytes:
    """Returns the longest prefix that all keys in the range share, truncated for use in an error message."""
    prefix = start[:_PRINTED_KEY_BYTES]
    while not _within_one_prefix((prefix,), start, end):
        prefix = prefix[:-1]
    return prefix


def _missing_permission(caller: Caller, verb: str, key: bytes) -> ServiceError:
    printable_key = key[:_PRINTED_KEY_BYTES].decode("utf-8", "backslashreplace")
    if caller.permissions is not None and is_restricted_user(caller.permissions):
        return _forbidden(
            f"this user may not {verb} all requested keys, which start with {printable_key!r};"
            " an administrator can grant the permission with `etcdctl role grant-permission`"
        )
    return _forbidden(
        f"this token may not {verb} {printable_key!r}; an administrator can grant the permission with --{verb} PREFIX"
    )


def _forbidden(message: str) -> ServiceError:
    return ServiceError("forbidden", message)
