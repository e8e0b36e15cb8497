"""Defines roles, and resolves them into the permissions of a token. This module performs no I/O."""

from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property, lru_cache
from itertools import chain
from typing import Final

from msgspec import Struct

from oarlock.machine.auth.key_sets import (
    KeySet,
    Range,
    all_prefixes,
    contains,
    covers,
    has_prefix,
    key_set,
    prefix_range,
)
from oarlock.machine.auth.permission_sizes import size_of_keys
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
_READING, _WRITING = (READ, READ_WRITE), (WRITE, READ_WRITE)
_NO_END: Final = b"\0"
_FIRST_KEY: Final = b"\0"


class Grant(Struct, frozen=True, array_like=True, gc=False):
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


class Role(Struct, frozen=True, array_like=True, dict=True):
    """A role computes its sets of keys once, and all tokens that have the role refer to those sets."""

    name: str
    grants: tuple[Grant, ...] = ()

    @cached_property
    def readable(self) -> KeySet:
        return _granted_keys(self.grants, _READING)

    @cached_property
    def writable(self) -> KeySet:
        return _granted_keys(self.grants, _WRITING)

    @cached_property
    def size_bytes(self) -> int:
        """See `permission_sizes.py`."""
        return size_of_keys(bound for grant in self.grants for bound in (grant.key, grant.end))

    def __hash__(self) -> int:
        return hash(self.name)  # Hashing every grant would make the caches below slower than their functions.


class RolePermissions(Permissions, frozen=True, kw_only=True):
    """The permissions of a user, or of a token that has roles. They are derived from the state, and are never stored.

    `readable` and `writable` decide about keys. The inherited prefixes are only those of `own`. The sets of different
    roles are not merged, because each of 10,000 users may have a different combination of large roles.
    """

    own: Permissions
    roles: tuple[Role, ...]  # the roles that have grants
    readable: tuple[KeySet, ...]
    writable: tuple[KeySet, ...]
    is_user: bool

    def may_read(self, key: bytes) -> bool:
        return self.admin or contains(self.readable, key)

    def may_write(self, key: bytes) -> bool:
        return self.admin or contains(self.writable, key)

    def may_lock(self, name: bytes) -> bool:
        """As in etcd, a role must allow both reading and writing of all keys of the lock."""
        keys = prefix_range(name + b"/")
        return self.admin or self.own.may_lock(name) or (covers(self.readable, *keys) and covers(self.writable, *keys))


def resolve(own: Permissions, names: tuple[str, ...], is_user: bool, roles: Mapping[str, Role]) -> Permissions:
    """Returns the union of a token's own permissions and those of the named roles."""
    if not names and not is_user:
        return own
    granted = tuple(roles[name] for name in names if name in roles and roles[name].grants)
    own_readable, own_writable = _key_sets(own)
    return RolePermissions(
        read=own.read,
        write=own.write,
        lock=own.lock,
        calls=own.calls,
        admin=own.admin or ROOT in names,
        own=own,
        roles=granted,
        readable=(*own_readable, *(role.readable for role in granted if any(role.readable))),
        writable=(*own_writable, *(role.writable for role in granted if any(role.writable))),
        is_user=is_user,
    )


def own_permissions(permissions: Permissions) -> Permissions:
    """Returns the permissions that a token has without its roles."""
    return permissions.own if isinstance(permissions, RolePermissions) else permissions


def listed_prefixes(permissions: Permissions) -> tuple[tuple[bytes, ...], tuple[bytes, ...]]:
    """Returns the readable and the writable prefixes, including those grants of the roles that are prefixes."""
    if isinstance(permissions, RolePermissions):
        return all_prefixes(permissions.readable), all_prefixes(permissions.writable)
    return permissions.read, permissions.write


def is_restricted_user(permissions: Permissions) -> bool:
    """Returns True if etcd's rules for leases apply: the caller is a user, and is not an administrator."""
    return isinstance(permissions, RolePermissions) and permissions.is_user and not permissions.admin


def count_grants(names: Iterable[str], roles: Mapping[str, Role]) -> int:
    return sum(len(roles[name].grants) for name in names if name in roles)


@lru_cache(maxsize=4)  # All streams of a token ask the same question. An entry can keep deleted roles in memory.
def includes(new: Permissions, old: Permissions) -> bool:
    """Returns True if `new` allows everything that `old` allows."""
    if new.admin or old.admin:
        return new.admin
    own, (readable, writable) = own_permissions(old), _key_sets(new)
    return (
        all(map(new.may_call, own.calls))
        and all(map(own_permissions(new).may_lock, (*own.lock, *own.write)))
        and all(covers(readable, *prefix_range(prefix)) for prefix in own.read)
        and all(covers(writable, *prefix_range(prefix)) for prefix in own.write)
        and all(covers(sets, *keys) for sets, keys in _unshared_ranges(old, new))
    )


def are_equivalent(first: Permissions, second: Permissions) -> bool:
    """Returns True if both allow the same operations and list the same prefixes, through whichever roles.

    This decides whether a token gets a new number. The number is replicated, so the definition must never change.
    """
    if not (isinstance(first, RolePermissions) and isinstance(second, RolePermissions)):
        return first == second
    return (first.own, first.admin, first.is_user) == (second.own, second.admin, second.is_user) and all(
        has_prefix(sets, keys[0]) if prefix_range(keys[0]) == keys else covers(sets, *keys)
        for sets, keys in chain(_unshared_ranges(first, second), _unshared_ranges(second, first))
    )


def _unshared_ranges(source: Permissions, other: Permissions) -> Iterator[tuple[tuple[KeySet, ...], Range]]:
    """Yields each range that a role grants only in `source`, with the sets of `other` for the same operation."""
    readable, writable = _key_sets(other)
    other_roles = {role.name: role for role in _roles_of(other)}
    for role in _roles_of(source):
        if (other_role := other_roles.get(role.name)) is not role:
            for grant in role.grants if other_role is None else _missing_grants(role, other_role):
                if grant.kind in _READING:
                    yield readable, _range(grant)
                if grant.kind in _WRITING:
                    yield writable, _range(grant)


@lru_cache(maxsize=2)  # After a role has changed, each of its holders is compared in both directions.
def _missing_grants(role: Role, other: Role) -> frozenset[Grant]:
    return frozenset(role.grants).difference(other.grants)


def _roles_of(permissions: Permissions) -> tuple[Role, ...]:
    return permissions.roles if isinstance(permissions, RolePermissions) else ()


def _key_sets(permissions: Permissions) -> tuple[tuple[KeySet, ...], tuple[KeySet, ...]]:
    """Returns the readable and the writable keys."""
    if isinstance(permissions, RolePermissions):
        return permissions.readable, permissions.writable
    return _prefix_sets(permissions.read), _prefix_sets(permissions.write)


def _prefix_sets(prefixes: tuple[bytes, ...]) -> tuple[KeySet, ...]:
    return (key_set([*map(prefix_range, prefixes)]),) if prefixes else ()


def _granted_keys(grants: Iterable[Grant], kinds: tuple[int, ...]) -> KeySet:
    ranges, keys = [], []
    for grant in grants:
        if grant.kind in kinds:
            if grant.end or grant.key == _FIRST_KEY:
                ranges.append(_range(grant))
            else:
                keys.append(grant.key)
    return key_set(ranges, keys)


def _range(grant: Grant) -> Range:
    start = b"" if grant.key == _FIRST_KEY else grant.key  # No key is empty, but the prefix of all keys is.
    return start, None if grant.end == _NO_END else grant.end or grant.key + b"\0"
