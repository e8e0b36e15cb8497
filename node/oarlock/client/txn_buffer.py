"""Records what a client-side transaction reads, and buffers its writes until the commit.

* All reads are at one revision.
* An assignment keeps the key's lease. For a key that was not read, the commit assumes that it has no lease, and
  compares only its lease. Such an assignment therefore needs no read, and does not conflict with other writes.
* The buffer is usable only while the transaction's function runs, because a later write would never be committed.
"""

import inspect
from collections.abc import Mapping
from decimal import Decimal
from enum import Enum
from numbers import Real
from typing import Any, NamedTuple, Self, SupportsFloat

from oarlock.client.encoding import to_base64, to_bytes
from oarlock.client.responses import Item

type Storable = str | bytes | bytearray | memoryview | SupportsFloat

_GENERATOR = "a generator cannot be a transaction, because it would run only after the commit; return a list instead"


class Write(NamedTuple):
    value: bytes | None  # None marks a deletion.
    lease: str | None = ""  # None keeps the lease that the key has in the store.
    ttl: float | None = None  # If this is set, the key gets a lease of its own.
    must_exist: bool = False


class TxnBuffer:
    """The transaction's function runs in a `with` block of this buffer."""

    def __init__(self) -> None:
        self.revision: int | None = None  # the store's revision at the first read
        self.cluster = ""  # the cluster of that revision
        self.read: dict[str, Item | None] = {}
        self.written: dict[str, Write] = {}
        self.assumed_leases: dict[str, str] = {}  # for `unread_assignments`, whose default is no lease
        self._has_ended = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._has_ended = True

    def _check_open(self) -> None:
        if self._has_ended:
            raise RuntimeError("the transaction has ended; use it only until its function returns")

    def known(self, key: str) -> bool:
        self._check_open()
        return key in self.written or key in self.read

    def record_read(self, key: str, item: Item | None, revision: int, cluster: str) -> bool:
        """Returns False if the key must be read again, because a concurrent first read saw a different revision."""
        if self.revision is None:
            self.revision, self.cluster = revision, cluster
        elif revision != self.revision or (cluster != self.cluster and cluster and self.cluster):
            return False
        self.read[key] = item
        return True

    def text(self, key: str) -> str | None:
        """Returns the value of a key that the transaction has already read or written.

        If the transaction has written the key, returns the written value rather than the value that it read.
        """
        if key in self.written:
            value = self.written[key].value
            return None if value is None else value.decode()
        item = self.read[key]
        return None if item is None else item.text

    def assign(self, key: str, value: Storable) -> None:
        """The key keeps the lease of this transaction's earlier write, or else its stored lease."""
        self._check_open()
        self.written[key] = self.written.get(key, Write(b"", None))._replace(value=_encode(value))

    def put(self, key: str, value: Storable, lease: str, ttl: float | None, *, keep_lease: bool) -> None:
        """With `keep_lease`, this is an assignment to a key that must exist."""
        self._check_open()
        if bool(lease) + (ttl is not None) + keep_lease > 1:
            raise TypeError("pass only one of lease, ttl and keep_lease")
        write = self.written.get(key, Write(b"", None, must_exist=True)) if keep_lease else Write(b"", lease, ttl)
        if write.value is None:
            raise _missing(key)
        self.written[key] = write._replace(value=_encode(value))

    def delete(self, key: str) -> None:
        self._check_open()
        self.written[key] = Write(None)

    def keys_to_read(self) -> list[str]:
        """Returns the keys that must be read before the commit."""
        return [key for key, write in self.written.items() if write.must_exist and key not in self.read]

    def check_kept_leases(self) -> None:
        """Raises KeyError for a missing key. It may just have expired, and must not return as a permanent key."""
        for key, write in self.written.items():
            if write.must_exist and self.read[key] is None:
                raise _missing(key)

    def unread_assignments(self) -> dict[str, str]:
        """Returns the assumed lease of each key that keeps its lease, but was not read."""
        keys = (key for key, write in self.written.items() if write.lease is None and key not in self.read)
        return {key: self._stored_lease(key) for key in keys}

    def body(self, granted: Mapping[str, str]) -> dict[str, Any]:
        """Returns the body of the commit request. The leases in `granted` replace the TTLs of their keys.

        The request applies the writes only if every key that the transaction has read is still unchanged. Reads alone
        need no comparison, because they all saw one revision.
        """
        compares: list[dict[str, object]] = [
            {"key_b64": _name(key), "mod_revision": item.revision if item else 0} for key, item in self.read.items()
        ]
        compares += [{"key_b64": _name(key), "lease": lease} for key, lease in self.unread_assignments().items()]
        writes = [self._operation(key, write, granted.get(key)) for key, write in self.written.items()]
        return {"if": compares if writes else [], "then": writes}

    def _operation(self, key: str, write: Write, granted: str | None) -> dict[str, object]:
        if write.value is None:
            return {"delete_b64": _name(key)}
        put: dict[str, object] = {"put_b64": _name(key), "value_b64": to_base64(write.value)}
        if lease := self._stored_lease(key) if write.lease is None else granted or write.lease:
            put["lease"] = lease
        elif write.ttl is not None:
            put["ttl_seconds"] = write.ttl
        return put

    def _stored_lease(self, key: str) -> str:
        item = self.read.get(key)
        return item.lease if item else self.assumed_leases.get(key, "")


def check_function(work: object, *, is_async: bool) -> None:
    """Raises TypeError for a function whose body would run only after the commit."""
    if inspect.isgeneratorfunction(work) or inspect.isasyncgenfunction(work):
        raise TypeError(_GENERATOR)
    if inspect.iscoroutinefunction(work) and not is_async:
        raise TypeError("Client cannot run an async function as a transaction; remove `async`, or use AsyncClient")


def check_result[T](result: T) -> T:
    """Raises TypeError if a function has returned work that has not run, as the wrapper of an async function does."""
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("the transaction's function returned a coroutine; await it, which needs AsyncClient")
    if inspect.isasyncgen(result) or (inspect.isgenerator(result) and result.__name__ != "<genexpr>"):
        raise TypeError(_GENERATOR)
    return result


def _missing(key: str) -> KeyError:
    return KeyError(f"{key!r} does not exist, so it has no lease to keep; create it with ttl or lease instead")


def _name(key: str) -> str:
    return to_base64(to_bytes(key))


def _encode(value: object) -> bytes:
    """Converts a number to text. Raises TypeError for other objects, whose `str` could not be read back."""
    if isinstance(value, (str, bytes, bytearray, memoryview)):
        return to_bytes(value)
    if isinstance(value, (Real, Decimal)) and not isinstance(value, bool):
        return str(value.value if isinstance(value, Enum) else value).encode()
    remedy = "convert the value, for example with json.dumps"
    if value is None:
        remedy = "to delete the key, use `del t[key]`"
    elif inspect.isawaitable(value):
        remedy = "`await` is missing"
    raise TypeError(f"a transaction stores only str, bytes and numbers, not {type(value).__name__}; {remedy}")
