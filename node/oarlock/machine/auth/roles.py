"""Defines roles, and resolves them into the permissions of a token. This module performs no I/O."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Mapping
from functools import lru_cache
from itertools import zip_longest
from typing import Final, TypeAlias

from msgspec import Struct

from oarlock.machine.permissions import Permissions

ROOT: Final = "root"
"""The role that makes a token an administrator, whether or not the role was created. It also names a user."""
READ, WRITE, READ_WRITE = 0, 1, 2
MAX_ROLES: Final = 1000
MAX_GRANTS: Final = 1024
"""The limit for one role, and for all roles of one token.

Grants are counted before they are merged. A revocation can split a merged range, but must never fail at a limit.
"""
MAX_BOUND_BYTES: Final = 2048
_NO_END: Final = b"\0"
_FIRST_KEY: Final = b"\0"


class Grant(Struct, frozen=True, array_like=True):
    """A permission for a range of keys in etcd's notation (see `kv/key_ranges.py`). An unknown kind allows nothing."""

    kind: int
    key: bytes
    end: bytes = b""

    @property
    def is_valid(self) -> bool:
        return bool(self.key) and (self.end in (b"", _NO_END) or self.key < self.end)

    @property
    def is_too_long(self) -> bool:
        return max(len(self.key), len(self.end)) > MAX_BOUND_BYTES


class Role(Struct, frozen=True, array_like=True):
    name: str
    grants: tuple[Grant, ...] = ()


_Range: TypeAlias = tuple[bytes, bytes | None]
"""An inclusive start and an exclusive end. None means that there is no end."""
Bounds: TypeAlias = tuple[bytes, ...]
"""A set of keys, as the alternating starts and ends of its ranges in ascending order. The last end may be absent."""


class RolePermissions(Permissions, frozen=True, kw_only=True):
    """The permissions of a user, or of a token that has roles. They are derived from the state, and are never stored.

    `readable` and `writable` decide about keys. `read` and `write` list only the grants that are prefixes.
    """

    own: Permissions
    readable: Bounds
    writable: Bounds
    is_user: bool

    def may_read(self, key: bytes) -> bool:
        return self.admin or bisect_right(self.readable, key) % 2 == 1

    def may_write(self, key: bytes) -> bool:
        return self.admin or bisect_right(self.writable, key) % 2 == 1

    def may_lock(self, name: bytes) -> bool:
        """As in etcd, a role must allow both reading and writing of all keys of the lock."""
        keys = _prefix_range(name + b"/")
        return self.admin or self.own.may_lock(name) or (covers(self.readable, *keys) and covers(self.writable, *keys))


def own_permissions(permissions: Permissions) -> Permissions:
    """Returns the permissions that a token has without its roles."""
    return permissions.own if isinstance(permissions, RolePermissions) else permissions


def is_restricted_user(permissions: Permissions) -> bool:
    """Returns True if etcd's rules for leases apply: the caller is a user, and is not an administrator."""
    return isinstance(permissions, RolePermissions) and permissions.is_user and not permissions.admin


def covers(bounds: Bounds, start: bytes, end: bytes | None) -> bool:
    """Returns True if the set contains `start` and all later keys before `end`."""
    position = bisect_right(bounds, start)
    return position % 2 == 1 and (position == len(bounds) or (end is not None and end <= bounds[position]))


@lru_cache(maxsize=32)  # All streams of a token ask the same question.
def includes(new: Permissions, old: Permissions) -> bool:
    """Returns True if `new` allows everything that `old` allows."""
    if new.admin or old.admin:
        return new.admin
    own = own_permissions(old)
    return (
        all(map(new.may_call, own.calls))
        and all(map(own_permissions(new).may_lock, (*own.lock, *own.write)))
        and all(
            covers(new_bounds, start, end)
            for new_bounds, old_bounds in zip(_key_bounds(new), _key_bounds(old), strict=True)
            for start, end in zip_longest(old_bounds[::2], old_bounds[1::2])
        )
    )


def _key_bounds(permissions: Permissions) -> tuple[Bounds, Bounds]:
    """Returns the readable and the writable keys."""
    if isinstance(permissions, RolePermissions):
        return permissions.readable, permissions.writable
    return _merged(map(_prefix_range, permissions.read)), _merged(map(_prefix_range, permissions.write))


def count_grants(names: Iterable[str], roles: Mapping[str, Role]) -> int:
    return sum(len(roles[name].grants) for name in names if name in roles)


def resolve(own: Permissions, names: tuple[str, ...], is_user: bool, roles: Mapping[str, Role]) -> Permissions:
    """Returns the union of a token's own permissions and those of the named roles."""
    if not names and not is_user:
        return own
    grants = [grant for name in names if name in roles for grant in roles[name].grants]
    read = [*map(_prefix_range, own.read), *(_range(grant) for grant in grants if grant.kind in (READ, READ_WRITE))]
    write = [*map(_prefix_range, own.write), *(_range(grant) for grant in grants if grant.kind in (WRITE, READ_WRITE))]
    return RolePermissions(
        read=_prefixes(read),
        write=_prefixes(write),
        lock=own.lock,
        calls=own.calls,
        admin=own.admin or ROOT in names,
        own=own,
        readable=_merged(read),
        writable=_merged(write),
        is_user=is_user,
    )


def _range(grant: Grant) -> _Range:
    start = b"" if grant.key == _FIRST_KEY else grant.key  # No key is empty, but the prefix of all keys is.
    return start, None if grant.end == _NO_END else grant.end or grant.key + b"\0"


def _prefix_range(prefix: bytes) -> _Range:
    stem = prefix.rstrip(b"\xff")
    return prefix, stem[:-1] + bytes((stem[-1] + 1,)) if stem else None


def _prefixes(ranges: Iterable[_Range]) -> tuple[bytes, ...]:
    return tuple(sorted({start for start, end in ranges if _prefix_range(start) == (start, end)}))


def _merged(ranges: Iterable[_Range]) -> Bounds:
    bounds: list[bytes] = []
    for start, end in sorted(ranges, key=lambda keys: keys[0]):
        if not bounds or bounds[-1] < start:
            bounds += [start, start]
        if end is None:
            return tuple(bounds[:-1])
        bounds[-1] = max(bounds[-1], end)
    return tuple(bounds)
