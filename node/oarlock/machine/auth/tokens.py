"""Stores client tokens and their permissions in the replicated state, independently of the state machine.

Invariants (safety rule 36, replicated permissions):
* A token is immutable: it can only be issued, revoked or replaced. A command's permissions are checked when the command
  arrives. Because the permissions cannot change, that check is still valid when the command is applied, provided that
  the token still exists.
* Only the SHA-256 digest of a token is stored. A certificate token, which a client selects with its TLS certificate
  instead of a secret, has an empty digest. No secret matches that digest.
* This module reads no wall clock. It uses the time that the leader recorded in the log entry.
* While authentication is disabled, only members can issue tokens. Otherwise any client could issue itself a token, and
  use it after authentication is enabled. The exception is `Setup` in `user_commands.py`.
* A token that is not a user and has no roles is stored exactly as in cluster version 2.

Details of safety rule 36 (replicated permissions):

* Applying checks only that the token exists, also for an idempotent retry, so a revoked token cannot fetch a stored
  result.
* A change of permissions replaces the token with the same secret and a new number. A command in flight gets
  `rights_changed` and `not_applied`, because 401 would wrongly call the secret invalid.
* Only the check of a token's expiry on arrival uses the member's own clock.
"""

import hmac
from collections.abc import Generator, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from hashlib import blake2b, sha256
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, unquote

import msgspec
from msgspec import Struct

from oarlock.cluster.versions import OPT_OUT_SINCE, PERMISSION_BYTES_SINCE
from oarlock.machine import state_records
from oarlock.machine.auth.permission_sizes import MAX_PERMISSION_BYTES, size_of_token
from oarlock.machine.auth.roles import Role, own_permissions, resolve
from oarlock.machine.checksums import damaged, decoded
from oarlock.machine.command import ANYBODY, MEMBER, Command, Result, Status
from oarlock.machine.permissions import Permissions

if TYPE_CHECKING:
    import lmdb

    from oarlock.machine.interface import ApplyContext, Tree

MAX_TOKENS: Final = 10_000
MAX_NAME_BYTES: Final = 128
MAX_FORMER: Final = 8
STEP_TOKENS: Final = 256  # the expired tokens that are deleted in one step
NO_SECRET: Final = b""
"""The stored digest of a certificate token, which has no secret.

A client uses such a token by presenting a TLS certificate whose common name is the token's name.
"""
TOO_MANY_BYTES: Final = b"\1"  # the body of TOO_MANY_TOKENS if the size of the permissions is the reason
_METADATA: Final = b"access"
_TOKENS: Final = b"token/"
_ROLES: Final = b"role/"
_MODULUS: Final = 1 << 128


class Token(Struct, frozen=True, array_like=True):
    """A token or a user. In memory, `rights` includes the permissions of the roles. In the stored record, it does not.

    A user's `digest` belongs to the session token (`service/passwords.py`), and is empty until the first login.
    """

    name: str
    number: int  # identifies the token in log entries, and is never reused
    digest: bytes
    rights: Permissions
    expires_ms: int  # Unix time, or 0 if the token never expires
    former: tuple[int, ...] = ()  # the numbers of this token's most recent predecessors with the same secret
    roles: tuple[str, ...] = ()
    is_user: bool = False
    password_hash: bytes | None = None  # bcrypt; None if the user never has a password, and empty if none is accepted

    @property
    def size_bytes(self) -> int:
        """See `permission_sizes.py`."""
        return size_of_token(own_permissions(self.rights), self.roles)


class IssueToken(Struct, frozen=True, array_like=True, tag=1):
    """Issues a token. If `replace` is True, the new token replaces an existing token of the same name.

    The new token has no roles. A user is never replaced, because the user's password would be lost.

    Returns CREATED, or OK if an identical token exists. In both cases the body is the token's number. Fails with
    TOKEN_EXISTS or TOO_MANY_TOKENS.
    """

    name: str
    digest: bytes
    rights: Permissions
    ttl_ms: int = 0
    replace: bool = False


class RevokeToken(Struct, frozen=True, array_like=True, tag=2):
    """Revokes a token. Returns OK or NOT_FOUND."""

    name: str


class SwitchAuth(Struct, frozen=True, array_like=True, tag=3):
    """Enables or disables authentication, and returns OK.

    The token in `issue` is issued by the same command, and always replaces an existing token of the same name.
    """

    on: bool
    issue: IssueToken | None = None


AuthChange = IssueToken | RevokeToken | SwitchAuth

_encoder = msgspec.msgpack.Encoder()
_change_decoder: msgspec.msgpack.Decoder[AuthChange] = msgspec.msgpack.Decoder(AuthChange)
_token_decoder = msgspec.msgpack.Decoder(Token)
_role_decoder = msgspec.msgpack.Decoder(Role)
_metadata_decoder = msgspec.msgpack.Decoder(tuple[bool, int, int])


def encode_change(change: AuthChange) -> bytes:
    return _encoder.encode(change)


def decode_change(payload: bytes) -> AuthChange:
    """Raises msgspec.DecodeError."""
    return _change_decoder.decode(payload)


def digest_of(secret: bytes) -> bytes:
    return sha256(secret).digest()


def token_text(name: str, secret: str) -> str:
    """Returns `NAME.SECRET`. The name is percent-encoded, because a header can hold only ASCII."""
    return f"{quote(name, safe='')}.{secret}"


def with_resolved_roles(tokens: Iterable[Token], roles: Mapping[str, Role]) -> Iterator[Token]:
    """Yields the tokens with the permissions of their roles."""
    for token in tokens:
        rights = resolve(own_permissions(token.rights), token.roles, token.is_user, roles)
        yield msgspec.structs.replace(token, rights=rights)


@dataclass(frozen=True, slots=True)
class AuthState:
    """The authentication state after a log entry.

    `switched_at` is the index of the entry that last enabled or disabled authentication.
    """

    on: bool = False
    switched_at: int = 0
    last: int = 0  # the most recently assigned token number
    digest: int = 0  # the sum of the digests of all token and role records
    tokens: Mapping[str, Token] = field(default_factory=dict)
    numbers: Mapping[int, Token] = field(default_factory=dict)
    former: frozenset[int] = frozenset()  # the numbers of replaced tokens whose secrets are still valid
    roles: Mapping[str, Role] = field(default_factory=dict)
    size_bytes: int = 0  # the sum of the sizes of all tokens and roles

    @property
    def is_opted_out(self) -> bool:
        """Whether authentication is disabled on request, as opposed to never having been considered."""
        return not self.on and self.switched_at > 0

    def may_grow(self, growth_bytes: int, cluster_version: int) -> bool:
        """A state from an earlier cluster version can exceed the limit, and must still accept all other changes."""
        is_limited = cluster_version >= PERMISSION_BYTES_SINCE and growth_bytes > 0
        return not is_limited or self.size_bytes + growth_bytes <= MAX_PERMISSION_BYTES

    def find(self, secret: bytes, wall_ms: int) -> Token | None:
        """Returns the token for a secret of the form `NAME.SECRET`, or None if it is unknown or has expired."""
        token = self.tokens.get(unquote(secret.rpartition(b".")[0][: 3 * MAX_NAME_BYTES].decode("ascii", "replace")))
        if token is None or not hmac.compare_digest(digest_of(secret), token.digest) or _is_expired(token, wall_ms):
            return None
        return token

    def find_certified(self, common_name: str, wall_ms: int, *, from_client_ca: bool = False) -> Token | None:
        """Returns the token that a certificate selects, or None if there is none or it has expired.

        Only a certificate from a client CA can select a user who has a password.
        """
        token = self.tokens.get(common_name)
        if token is not None and token.password_hash is not None:
            return token if from_client_ca else None
        return token if token is not None and token.digest == NO_SECRET and not _is_expired(token, wall_ms) else None

    def successor(self, before: Token, wall_ms: int) -> Token | None:
        """Returns the valid token that has replaced `before`, provided that it accepts the same credentials.

        Its permissions may differ. A token that was revoked and then issued again is not a successor.
        """
        token = self.tokens.get(before.name)
        if token is None or _is_expired(token, wall_ms) or token.password_hash != before.password_hash:
            return None
        # A user who presents a certificate gets a digest at the first login with the password.
        has_same_secret = token.digest == before.digest or (bool(before.password_hash) and before.digest == NO_SECRET)
        is_descendant = before.number in token.former or len(token.former) == MAX_FORMER  # Older numbers are dropped.
        return token if has_same_secret and is_descendant else None

    def rejects(self, by: int, wall_ms: int) -> bool:
        """Returns True if authentication is enabled and `by` is neither MEMBER nor the number of a valid token."""
        if not self.on or by == MEMBER:
            return False
        token = self.numbers.get(by)
        return token is None or _is_expired(token, wall_ms)

    def has_expired_token(self, wall_ms: int) -> bool:
        return any(_is_expired(token, wall_ms) for token in self.tokens.values())

    def rejection(self, by: int) -> Status:
        """Returns the status for a command whose sender `by` is not authorized. Call it only if `rejects` is True.

        The status is normally UNAUTHORIZED. It is REPLACED in the two cases in which a retry may succeed:
        * The token was reissued with the same secret and a new number.
        * The command has no token, because it was proposed before authentication was enabled.
        """
        return Status.REPLACED if by in self.former or by == ANYBODY else Status.UNAUTHORIZED

    def permissions_of(self, by: int) -> Permissions | None:
        """Returns the permissions of token number `by`, or None if the caller is unrestricted."""
        return self.numbers[by].rights if self.on and by != MEMBER else None

    def build_command(self, by: int, payload: bytes, key: str = "", fingerprint: bytes = b"") -> Command:
        """Wraps a payload in a `Command` for the log. The token number `by` is recorded only if authentication is
        enabled."""
        return Command(payload, key, fingerprint, by) if self.on else Command(payload, key, fingerprint)

    @property
    def hash_input(self) -> bytes:
        """The bytes that the authentication state adds to the state hash. They are empty until the first change."""
        if not self.switched_at and not self.last and not self.digest:  # The digest also covers the roles.
            return b""
        return _encoder.encode((self.on, self.switched_at, self.last, self.digest.to_bytes(16, "big")))


def _is_expired(token: Token, wall_ms: int) -> bool:
    return 0 < token.expires_ms <= wall_ms


def read_auth_state(txn: lmdb.Transaction[bytes], tree: Tree) -> AuthState:
    metadata = state_records.read(txn, tree, _METADATA)
    if metadata is None:
        return AuthState()
    on, switched_at, last = decoded(_metadata_decoder, metadata)
    tokens: list[Token] = []
    roles: dict[str, Role] = {}
    digest = 0
    for key, data in _records(txn, tree):
        digest = (digest + _digest(data)) % _MODULUS
        if key.startswith(_TOKENS):
            tokens.append(decoded(_token_decoder, data))
        else:
            role = decoded(_role_decoder, data)
            roles[role.name] = role
    tokens = list(with_resolved_roles(tokens, roles))
    by_name, by_number = {token.name: token for token in tokens}, {token.number: token for token in tokens}
    former = frozenset(number for token in tokens for number in token.former)
    size_bytes = sum(token.size_bytes for token in tokens) + sum(role.size_bytes for role in roles.values())
    return AuthState(on, switched_at, last, digest, by_name, by_number, former, roles, size_bytes)


def read_auth_hash_input(txn: lmdb.Transaction[bytes], tree: Tree) -> bytes:
    """Returns the `hash_input` of the stored state, without making a second copy of the tokens and roles."""
    metadata = state_records.read(txn, tree, _METADATA)
    if metadata is None:
        return AuthState().hash_input
    on, switched_at, last = decoded(_metadata_decoder, metadata)
    return AuthState(on, switched_at, last, sum(_digest(data) for _, data in _records(txn, tree)) % _MODULUS).hash_input


def _records(txn: lmdb.Transaction[bytes], tree: Tree) -> Iterator[tuple[bytes, bytes]]:
    """Yields the key and the content of each token and role."""
    with txn.cursor(tree) as cursor:
        for key, stored in cursor:  # Every record is checked, because a token's key may have a damaged prefix.
            data = state_records.content_of(txn, tree, key, stored)
            if key.startswith((_TOKENS, _ROLES)):
                yield key, data


class AuthSession:
    """Applies changes to the authentication state within one write transaction."""

    __slots__ = ("_tree", "_txn", "state")

    def __init__(self, txn: lmdb.Transaction[bytes], tree: Tree, before: AuthState) -> None:
        self._txn, self._tree, self.state = txn, tree, before

    def apply(self, command: Command, context: ApplyContext) -> Generator[None, None, Result]:
        """Applies an `AuthChange` in steps. An invalid payload returns INVALID instead of raising an exception."""
        try:
            change = decode_change(command.payload)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            return Result(Status.INVALID, 0)
        state = self.state
        issue = change if isinstance(change, IssueToken) else change.issue if isinstance(change, SwitchAuth) else None
        if issue is not None and not (0 < len(issue.name.encode()) <= MAX_NAME_BYTES and issue.ttl_ms >= 0):
            return Result(Status.INVALID, 0)
        if command.by != MEMBER and not (state.on and state.numbers[command.by].rights.admin):
            return Result(Status.FORBIDDEN, 0)
        if isinstance(change, IssueToken):
            return (yield from self._issue(change, context))
        if isinstance(change, RevokeToken):
            if change.name not in state.tokens:
                return Result(Status.NOT_FOUND, 0)
            self.revoke(change.name)
            return Result(Status.OK, 0)
        if change.issue is not None:
            issued = yield from self._issue(msgspec.structs.replace(change.issue, replace=True), context)
            if issued.status not in (Status.CREATED, Status.OK):
                return issued
        self.switch(context.index, on=change.on, records_opt_out=context.cluster_version >= OPT_OUT_SINCE)
        return Result(Status.OK, 0)

    def switch(self, index: int, *, on: bool, records_opt_out: bool = False) -> None:
        """With `records_opt_out`, the first request to disable authentication counts even if it was never enabled."""
        if on != self.state.on or (records_opt_out and not self.state.switched_at):
            self.state = replace(self.state, on=on, switched_at=index)
            self._write_metadata()

    def delete_expired(self, wall_ms: int) -> Iterator[None]:
        expired = [token.name for token in self.state.tokens.values() if _is_expired(token, wall_ms)]
        for start in range(0, len(expired), STEP_TOKENS):
            self.revoke(*expired[start : start + STEP_TOKENS])
            yield

    def _issue(self, issue: IssueToken, context: ApplyContext) -> Generator[None, None, Result]:
        yield from self.delete_expired(context.wall_ms)
        existing, former = self.state.tokens.get(issue.name), tuple[int, ...]()
        if existing is not None:
            is_identical = existing.digest == issue.digest and existing.rights == issue.rights
            if is_identical and not (issue.replace and (issue.ttl_ms or existing.expires_ms)):
                return _token_result(Status.OK, existing.number)
            if not issue.replace or existing.is_user:
                return _token_result(Status.TOKEN_EXISTS, existing.number)
            if existing.digest == issue.digest:
                former = (*existing.former, existing.number)[-MAX_FORMER:]
        growth_bytes = size_of_token(issue.rights, ()) - (0 if existing is None else existing.size_bytes)
        if not self.state.may_grow(growth_bytes, context.cluster_version):
            return Result(Status.TOO_MANY_TOKENS, 0, TOO_MANY_BYTES)
        if existing is not None:
            self.revoke(issue.name)
        if len(self.state.tokens) >= MAX_TOKENS:
            return Result(Status.TOO_MANY_TOKENS, 0)
        number = self.state.last + 1
        expires_ms = context.wall_ms + issue.ttl_ms if issue.ttl_ms else 0
        token = Token(issue.name, number, issue.digest, issue.rights, expires_ms, former)
        for _ in self.store_tokens([token]):
            pass
        return _token_result(Status.CREATED, number)

    def store_tokens(self, changed: Iterable[Token]) -> Iterator[None]:
        """Adds or overwrites tokens, one in each step. The tables are copied only once."""
        state = self.state
        tokens, numbers, former = dict(state.tokens), dict(state.numbers), set(state.former)
        digest, last, size_bytes = state.digest, state.last, state.size_bytes
        for token in changed:
            if (before := tokens.get(token.name)) is not None:
                del numbers[before.number]
                former.difference_update(before.former)
                size_bytes -= before.size_bytes
                digest -= self._delete(_TOKENS + token.name.encode())
            tokens[token.name] = numbers[token.number] = token
            former.update(token.former)
            size_bytes += token.size_bytes
            digest += self._write(_TOKENS + token.name.encode(), _encode_token(token))
            last = max(last, token.number)
            yield
        self.state = replace(
            state,
            last=last,
            digest=digest % _MODULUS,
            tokens=tokens,
            numbers=numbers,
            former=frozenset(former),
            size_bytes=size_bytes,
        )
        self._write_metadata()

    def store_role(self, name: str, role: Role | None) -> None:
        """Adds, overwrites or deletes a role. The caller must then store the tokens that have the role."""
        roles, digest, key = dict(self.state.roles), self.state.digest, _ROLES + name.encode()
        size_bytes = self.state.size_bytes
        if (before := roles.pop(name, None)) is not None:
            size_bytes -= before.size_bytes
            digest -= self._delete(key)
        if role is not None:
            roles[name] = role
            size_bytes += role.size_bytes
            digest += self._write(key, _encoder.encode(role))
        self.state = replace(self.state, digest=digest % _MODULUS, roles=roles, size_bytes=size_bytes)
        self._write_metadata()

    def revoke(self, *names: str) -> None:
        state = self.state
        tokens, numbers, digest = dict(state.tokens), dict(state.numbers), state.digest
        for name in names:
            digest = (digest - self._delete(_TOKENS + name.encode())) % _MODULUS
            del numbers[tokens.pop(name).number]
        former = state.former.difference(number for name in names for number in state.tokens[name].former)
        size_bytes = state.size_bytes - sum(state.tokens[name].size_bytes for name in names)
        self.state = replace(state, digest=digest, tokens=tokens, numbers=numbers, former=former, size_bytes=size_bytes)

    def _write(self, key: bytes, data: bytes) -> int:
        """Writes a record, and returns its digest."""
        state_records.write(self._txn, self._tree, key, data)
        return _digest(data)

    def _delete(self, key: bytes) -> int:
        """Deletes a record, and returns its digest."""
        data = state_records.read(self._txn, self._tree, key)
        if data is None:
            raise damaged(state_records.STATE, key, "is missing")
        self._txn.delete(key, db=self._tree)
        return _digest(data)

    def _write_metadata(self) -> None:
        state = self.state
        state_records.write(
            self._txn, self._tree, _METADATA, _encoder.encode((state.on, state.switched_at, state.last))
        )


def reset_access(txn: lmdb.Transaction[bytes], tree: Tree, index: int, *, on: bool) -> None:
    """Replaces the authentication state of a salvaged file by one without tokens, users and roles."""
    delete_tokens(txn, tree)
    state_records.write(txn, tree, _METADATA, msgspec.msgpack.encode((on, index, 0)))


def delete_tokens(txn: lmdb.Transaction[bytes], tree: Tree) -> None:
    """Deletes all tokens, users and roles. Token numbers are never reused. Authentication stays on or off."""
    with txn.cursor(tree) as cursor:
        for prefix in (_TOKENS, _ROLES):
            cursor.set_range(prefix)
            while cursor.key().startswith(prefix):
                cursor.delete()


def _encode_token(token: Token) -> bytes:
    if token.is_user or token.roles:
        return _encoder.encode(msgspec.structs.replace(token, rights=own_permissions(token.rights)))
    return _encoder.encode((token.name, token.number, token.digest, token.rights, token.expires_ms, token.former))


def _digest(data: bytes) -> int:
    return int.from_bytes(blake2b(data, digest_size=16).digest(), "big")


def _token_result(status: Status, number: int) -> Result:
    return Result(int(status), 0, number.to_bytes(8, "big"))
