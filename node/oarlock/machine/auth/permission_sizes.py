"""Measures permissions for the limit on their total size (safety rule 33, bounded resources).

Every member keeps all permissions in memory, and the limits for single tokens and roles multiply to several gigabytes.
The sizes estimate that memory. They decide whether a command succeeds, so they must never change.
"""

from collections.abc import Iterable
from typing import Final

from oarlock.machine.permissions import Permissions

MAX_PERMISSION_BYTES: Final = 32 << 20
ITEM_BYTES: Final = 100  # the objects and references that hold one key or name
TOO_LARGE: Final = (
    f"the permissions of all tokens, users and roles would exceed the limit of {MAX_PERMISSION_BYTES >> 20} MiB;"
    " revoke unused permissions, or grant fewer and shorter prefixes"
)


def size_of_keys(keys: Iterable[bytes]) -> int:
    return sum(ITEM_BYTES + len(key) for key in keys)


def size_of_token(own: Permissions, roles: tuple[str, ...]) -> int:
    """A token with roles also holds the ends of its own prefixes, so these count twice."""
    prefix_bytes = size_of_keys((*own.read, *own.write, *own.lock))
    return prefix_bytes * (2 if roles else 1) + sum(map(_size_of_name, (*own.calls, *roles)))


def _size_of_name(name: str) -> int:
    return ITEM_BYTES + len(name) * (1 if name.isascii() else 4)
