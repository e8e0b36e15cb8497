"""A client for programs: keys, watches, locks, elections, leases, transactions; the commands and queries of a machine.

    from oarlock.client import Client

    with Client("http://127.0.0.1:2379", "http://127.0.0.1:2389") as store:      # or OARLOCK_ENDPOINTS
        store.put("config/colour", "blue")
        item = store.get("config/colour")                                        # None if there is none
        for change in store.watch(prefix="config/"): ...                         # none missing, none twice
        with store.lock("nightly", ttl=10) as lock: ...                          # kept alive in the background
        store.do("transfer", source="ann", target="bob", amount=5)               # of a machine

`AsyncClient` is the same with `await`. Nothing of the server is imported. Every write carries an idempotency key, so
that it is tried again on another member until its outcome is known, and applied once. What fails raises
`oarlock.Error`.
"""

from oarlock.client.aio import AsyncClient
from oarlock.client.calls import uuid7
from oarlock.client.responses import Change, Item, error_of
from oarlock.client.sync import Client
from oarlock.errors import Compacted, Conflict, Error, Held, Lost, Rejected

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
    "Rejected",
    "error_of",
    "uuid7",
]
