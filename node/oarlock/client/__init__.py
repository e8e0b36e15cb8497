"""Provides the Python client for Oarlock's key-value store and for custom state machines.

    from oarlock.client import Client

    with Client("http://127.0.0.1:2379", "http://127.0.0.1:2389") as store:      # or set OARLOCK_ENDPOINTS
        store.put("config/color", "blue")
        item = store.get("config/color")                                         # None if the key does not exist
        for change in store.watch(prefix="config/"): ...                         # every change, exactly once
        with store.lock("nightly", ttl=10) as lock: ...                          # renewed in the background
        store.do(Bank.transfer, "ann", "bob", 5)                                 # a custom state machine's command

`AsyncClient` has the same methods for asyncio. Both clients behave the same, because they only perform the requests and
pauses that the generators of `Calls` and `Retrier` yield. A failed call raises `oarlock.Error`.

Invariants:
* A write is retried on other members until the timeout expires. All attempts carry the same idempotency key, so the
  write is never applied twice.
* An error has the outcome `not_applied` only if no attempt was applied. See safety rule 8 (write outcomes).
* This package imports none of the server's modules.
"""

from typing import TYPE_CHECKING

from oarlock.client.calls import uuid7
from oarlock.client.responses import Change, Item, error_of
from oarlock.client.sync import Client
from oarlock.errors import Compacted, Conflict, Error, Held, Lost, MachineError, NotYet, Rejected

if TYPE_CHECKING:
    from oarlock.client.aio import AsyncClient
else:

    def __getattr__(name: str) -> object:
        """Imports `AsyncClient` on first use, so that a synchronous program starts without asyncio."""
        if name != "AsyncClient":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from oarlock.client.aio import AsyncClient

        return AsyncClient


__all__ = [
    "AsyncClient",
    "Change",
    "Client",
    "Compacted",
    "Conflict",
    "Error",
    "Held",
    "Item",
    "Lost",
    "MachineError",
    "NotYet",
    "Rejected",
    "error_of",
    "uuid7",
]
