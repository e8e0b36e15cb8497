"""Defines the permissions of a client token. This module performs no I/O."""

from typing import Final

from msgspec import Struct

ALL_CALLS: Final = "*"


class Permissions(Struct, frozen=True, array_like=True):
    """The operations that a token allows.

    `read`, `write` and `lock` are key prefixes. Lock names are matched like keys, and permission to write implies
    permission to lock. `calls` lists the commands and queries of a custom state machine that the token may call.
    `admin` allows every operation, including token management.
    """

    read: tuple[bytes, ...] = ()
    write: tuple[bytes, ...] = ()
    lock: tuple[bytes, ...] = ()
    calls: tuple[str, ...] = ()
    admin: bool = False

    def may_read(self, key: bytes) -> bool:
        """Returns True if the token may read this one key. A role can allow a key without allowing it as a prefix."""
        return self.admin or key.startswith(self.read)

    def may_write(self, key: bytes) -> bool:
        return self.admin or key.startswith(self.write)

    def may_lock(self, name: bytes) -> bool:
        return self.admin or name.startswith((*self.lock, *self.write))

    def may_end(self, key: bytes) -> bool:
        """Returns True if the token may remove this key by ending its lease. The key may belong to a lock."""
        return self.may_write(key) or key.startswith(self.lock)

    def may_call(self, name: str) -> bool:
        return self.admin or name in self.calls or ALL_CALLS in self.calls
