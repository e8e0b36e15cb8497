"""Provides the Python client for Oarlock's key-value store and for custom state machines.

    from oarlock.client import Client

    with Client("http://127.0.0.1:2379", "http://127.0.0.1:2389") as store:      # or set OARLOCK_ENDPOINTS
        store.put("config/color", "blue")
        item = store.get("config/color")                                         # None if the key does not exist
        for change in store.watch(prefix="config/"): ...                         # every change, exactly once
        with store.lock("nightly", ttl=10) as lock: ...                          # renewed in the background
        store.do(Bank.transfer, "ann", "bob", 5)                                 # a custom state machine's command

`AsyncClient` has the same methods for asyncio. Both clients behave the same, because they only perform the requests and
pauses that the generators of `Calls` and `Retrier` yield. A failed call raises `oarlock.Error`. Calls that overlap
share a request: see `lanes.py` for the timing, and `batches.py` for the rules.

Invariants:
* A write is retried on other members until the timeout expires. All attempts carry the same idempotency key, so the
  write is never applied twice.
* An error has the outcome `not_applied` only if no attempt was applied. See safety rule 8 (write outcomes).
* This package imports none of the server's modules. node/pyproject.toml lists what it does import.
"""

from typing import TYPE_CHECKING

from oarlock.client.calls import uuid7
from oarlock.client.cancellation import Cancellation
from oarlock.client.pages import KeyInfo, KeyInfoListing
from oarlock.client.responses import Change, Item, Listing, error_of
from oarlock.client.sync import Client, Lease, Lock, Term, Transaction
from oarlock.client.waiting import AsyncWaiting, Waiting
from oarlock.errors import BulkError, Canceled, Compacted, Conflict, Error, Held, Lost, MachineError, NotYet, Rejected

if TYPE_CHECKING:
    from oarlock.client.aio import AsyncClient
    from oarlock.client.aio import Lease as AsyncLease
    from oarlock.client.aio import Lock as AsyncLock
    from oarlock.client.aio import Term as AsyncTerm
    from oarlock.client.aio import Transaction as AsyncTransaction
else:

    def __getattr__(name: str) -> object:
        """Imports `AsyncClient` and its classes on first use, so that a synchronous program starts without asyncio."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from oarlock.client import aio

        return getattr(aio, name if name == "AsyncClient" else name.removeprefix("Async"))


__all__ = [
    "AsyncClient",
    "AsyncLease",
    "AsyncLock",
    "AsyncTerm",
    "AsyncTransaction",
    "AsyncWaiting",
    "BulkError",
    "Canceled",
    "Cancellation",
    "Change",
    "Client",
    "Compacted",
    "Conflict",
    "Error",
    "Held",
    "Item",
    "KeyInfo",
    "KeyInfoListing",
    "Lease",
    "Listing",
    "Lock",
    "Lost",
    "MachineError",
    "NotYet",
    "Rejected",
    "Term",
    "Transaction",
    "Waiting",
    "error_of",
    "uuid7",
]
