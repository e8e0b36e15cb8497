"""Who may do what: tokens and their rights, replicated beside the machine, whichever that is (docs/rules.md, 36).

Rules of this module:
* A token never changes: it is issued, and revoked, or another takes its place. So what it was allowed to do when a
  command arrived it may still do when that is applied, if the token is there.
* Of a token only its SHA-256 is kept, and no wall clock is read here: the leader wrote its own into the entry.
* While access rights are off, only members themselves issue tokens: else the first stranger could, for later.
"""

from __future__ import annotations

import hmac
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from hashlib import blake2b, sha256
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec
from msgspec import Struct

from oarlock.machine.command import ANYBODY, MEMBER, Command, Result, Status
from oarlock.machine.permissions import Permissions

if TYPE_CHECKING:
    import lmdb

    from oarlock.machine.interface import Tree

MAX_TOKENS: Final = 10_000
MAX_NAME_BYTES: Final = 128
MAX_FORMER: Final = 8
_HEAD: Final = b"access"
_TOKENS: Final = b"token/"
_MODULUS: Final = 1 << 128


class Token(Struct, frozen=True, array_like=True):
    name: str
    number: int  # in the log's commands; never given twice
    digest: bytes
    rights: Permissions
    expires_ms: int  # Unix time; 0: never
    former: tuple[int, ...] = ()  # the last numbers that the same secret had, with other rights


class IssueToken(Struct, frozen=True, array_like=True, tag=1):
    """Makes a token. CREATED, or OK for a repeat; the body is its number. TOKEN_EXISTS, TOO_MANY_TOKENS.

    `replace`: it takes the place of a token of its name."""

    name: str
    digest: bytes
    rights: Permissions
    ttl_ms: int = 0
    replace: bool = False


class RevokeToken(Struct, frozen=True, array_like=True, tag=2):
    """OK, or NOT_FOUND."""

    name: str


class SwitchAuth(Struct, frozen=True, array_like=True, tag=3):
    """Turns access rights on or off. `issue` comes with it, and always replaces. OK."""

    on: bool
    issue: IssueToken | None = None


AuthChange: TypeAlias = IssueToken | RevokeToken | SwitchAuth

_encoder = msgspec.msgpack.Encoder()
_changes: msgspec.msgpack.Decoder[AuthChange] = msgspec.msgpack.Decoder(AuthChange)
_tokens = msgspec.msgpack.Decoder(Token)


def encode_change(change: AuthChange) -> bytes:
    return _encoder.encode(change)


def digest_of(secret: bytes) -> bytes:
    return sha256(secret).digest()


@dataclass(frozen=True, slots=True)
class AuthState:
    """As it is after some entry. `switched_at`: the entry that turned it on or off last."""

    on: bool = False
    switched_at: int = 0
    last: int = 0  # number of a token
    digest: int = 0  # the sum over all tokens
    tokens: Mapping[str, Token] = field(default_factory=dict)
    numbers: Mapping[int, Token] = field(default_factory=dict)
    former: frozenset[int] = frozenset()  # numbers of replaced tokens whose secrets are good still

    def find(self, secret: bytes, wall_ms: int) -> Token | None:
        """The token that is `NAME.SECRET`, unless it has expired."""
        token = self.tokens.get(secret.rpartition(b".")[0].decode("ascii", "replace"))
        if token is None or not hmac.compare_digest(digest_of(secret), token.digest) or _is_over(token, wall_ms):
            return None
        return token

    def rejects(self, by: int, wall_ms: int) -> bool:
        """May whoever stands behind `by` do nothing (any more)?"""
        if not self.on or by == MEMBER:
            return False
        token = self.numbers.get(by)
        return token is None or _is_over(token, wall_ms)

    def rejection(self, by: int) -> Status:
        """What is said to whom it `refuses`. REPLACED: whoever sends the same again is known under another number, or
        for the first time, since a request from before the switch says nothing of whose it is."""
        return Status.REPLACED if by in self.former or by == ANYBODY else Status.UNAUTHORIZED

    def permissions_of(self, by: int) -> Permissions | None:
        """None: every right."""
        return self.numbers[by].rights if self.on and by != MEMBER else None

    def signed(self, by: int, payload: bytes, key: str = "", fingerprint: bytes = b"") -> Command:
        """The command as it is proposed now: as long as access rights are off, it says nothing of whose it is."""
        return Command(payload, key, fingerprint, by) if self.on else Command(payload, key, fingerprint)

    @property
    def hashed(self) -> bytes:
        """What it adds to the state hash: nothing before the first change."""
        if not self.switched_at and not self.last:
            return b""
        return _encoder.encode((self.on, self.switched_at, self.last, self.digest.to_bytes(16, "big")))


def _is_over(token: Token, wall_ms: int) -> bool:
    return 0 < token.expires_ms <= wall_ms


def read_auth_state(txn: lmdb.Transaction[bytes], tree: Tree) -> AuthState:
    head = txn.get(_HEAD, db=tree)
    if head is None:
        return AuthState()
    on, switched_at, last = msgspec.msgpack.decode(head, type=tuple[bool, int, int])
    found: list[Token] = []
    digest = 0
    with txn.cursor(tree) as cursor:
        valid = cursor.set_range(_TOKENS)
        while valid and cursor.key().startswith(_TOKENS):
            found.append(_tokens.decode(cursor.value()))
            digest = (digest + _digest(cursor.value())) % _MODULUS
            valid = cursor.next()
    by_name, by_number = {token.name: token for token in found}, {token.number: token for token in found}
    former = frozenset(number for token in found for number in token.former)
    return AuthState(on, switched_at, last, digest, by_name, by_number, former)


class AuthSession:
    """Access rights within one write transaction."""

    __slots__ = ("_tree", "_txn", "now")

    def __init__(self, txn: lmdb.Transaction[bytes], tree: Tree, before: AuthState) -> None:
        self._txn, self._tree, self.now = txn, tree, before

    def apply(self, command: Command, index: int, wall_ms: int) -> Result:
        """Never raises, whatever the payload."""
        try:
            change = _changes.decode(command.payload)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            return Result(Status.INVALID, 0)
        now = self.now
        issue = change if isinstance(change, IssueToken) else change.issue if isinstance(change, SwitchAuth) else None
        if issue is not None and not (0 < len(issue.name.encode()) <= MAX_NAME_BYTES and issue.ttl_ms >= 0):
            return Result(Status.INVALID, 0)
        if command.by != MEMBER and not (now.on and now.numbers[command.by].rights.admin):
            return Result(Status.FORBIDDEN, 0)
        if isinstance(change, IssueToken):
            return self._issue(change, wall_ms)
        if isinstance(change, RevokeToken):
            if change.name not in now.tokens:
                return Result(Status.NOT_FOUND, 0)
            self._revoke(change.name)
            return Result(Status.OK, 0)
        if change.issue is not None:
            issued = self._issue(msgspec.structs.replace(change.issue, replace=True), wall_ms)
            if issued.status not in (Status.CREATED, Status.OK):
                return issued
        if change.on != self.now.on:
            self.now = replace(self.now, on=change.on, switched_at=index)
            self._write_head()
        return Result(Status.OK, 0)

    def _issue(self, issue: IssueToken, wall_ms: int) -> Result:
        for token in [token for token in self.now.tokens.values() if _is_over(token, wall_ms)]:
            self._revoke(token.name)
        known, former = self.now.tokens.get(issue.name), tuple[int, ...]()
        if known is not None:
            same = known.digest == issue.digest and known.rights == issue.rights
            if same and not (issue.replace and (issue.ttl_ms or known.expires_ms)):
                return _numbered(Status.OK, known.number)
            if not issue.replace:
                return _numbered(Status.TOKEN_EXISTS, known.number)
            if known.digest == issue.digest:
                former = (*known.former, known.number)[-MAX_FORMER:]
            self._revoke(issue.name)
        if len(self.now.tokens) >= MAX_TOKENS:
            return Result(Status.TOO_MANY_TOKENS, 0)
        number = self.now.last + 1
        expires_ms = wall_ms + issue.ttl_ms if issue.ttl_ms else 0
        token = Token(issue.name, number, issue.digest, issue.rights, expires_ms, former)
        data = _encoder.encode(token)
        self._txn.put(_TOKENS + issue.name.encode(), data, db=self._tree)
        self.now = replace(_with(self.now, token, data), last=number)
        self._write_head()
        return _numbered(Status.CREATED, number)

    def _revoke(self, name: str) -> None:
        now, key = self.now, _TOKENS + name.encode()
        data = self._txn.get(key, b"", db=self._tree)
        self._txn.delete(key, db=self._tree)
        tokens, numbers = dict(now.tokens), dict(now.numbers)
        gone = tokens.pop(name)
        del numbers[gone.number]
        digest, former = (now.digest - _digest(data)) % _MODULUS, now.former.difference(gone.former)
        self.now = replace(now, digest=digest, tokens=tokens, numbers=numbers, former=former)

    def _write_head(self) -> None:
        now = self.now
        self._txn.put(_HEAD, _encoder.encode((now.on, now.switched_at, now.last)), db=self._tree)


def void_tokens(txn: lmdb.Transaction[bytes], tree: Tree) -> None:
    """None is good any more, and no number of theirs returns. Whether access rights are on stays as it is."""
    with txn.cursor(tree) as cursor:
        cursor.set_range(_TOKENS)
        while cursor.key().startswith(_TOKENS):
            cursor.delete()


def _with(access: AuthState, token: Token, data: bytes) -> AuthState:
    tokens, numbers = {**access.tokens, token.name: token}, {**access.numbers, token.number: token}
    digest, former = (access.digest + _digest(data)) % _MODULUS, access.former.union(token.former)
    return replace(access, digest=digest, tokens=tokens, numbers=numbers, former=former)


def _digest(data: bytes) -> int:
    return int.from_bytes(blake2b(data, digest_size=16).digest(), "big")


def _numbered(status: Status, number: int) -> Result:
    return Result(int(status), 0, number.to_bytes(8, "big"))
