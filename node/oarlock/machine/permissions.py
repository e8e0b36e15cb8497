"""What the client behind a command may do. Pure."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

ALL_CALLS: Final = "*"


class Permissions(Struct, frozen=True, array_like=True):
    """What keys begin with that may be read, written, or locked (a lock's name is such a key); who may write may lock.
    `calls`: commands and queries of a machine of your own, by name. `admin`: all of it, and tokens."""

    read: tuple[bytes, ...] = ()
    write: tuple[bytes, ...] = ()
    lock: tuple[bytes, ...] = ()
    calls: tuple[str, ...] = ()
    admin: bool = False

    def may_read(self, key: bytes) -> bool:
        """Also all keys that begin with it."""
        return self.admin or key.startswith(self.read)

    def may_write(self, key: bytes) -> bool:
        return self.admin or key.startswith(self.write)

    def may_lock(self, name: bytes) -> bool:
        return self.admin or name.startswith((*self.lock, *self.write))

    def may_call(self, name: str) -> bool:
        return self.admin or name in self.calls or ALL_CALLS in self.calls
