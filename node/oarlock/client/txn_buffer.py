"""Records what a client-side transaction reads, and buffers its writes until the commit.

All reads are at one revision.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from oarlock.client.encoding import to_base64, to_bytes
from oarlock.client.responses import Item


class Write(NamedTuple):
    value: bytes | None  # None marks a deletion.
    lease: str | None = ""  # None keeps the lease that the key has in the store.
    ttl: float | None = None  # If this is set, the key gets a lease of its own.
    is_assignment: bool = False  # The program has not said what should happen to the key's lease.


class TxnBuffer:
    def __init__(self) -> None:
        self.revision: int | None = None  # the store's revision at the first read
        self.cluster = ""  # the cluster of that revision
        self.read: dict[str, Item | None] = {}
        self.written: dict[str, Write] = {}

    def known(self, key: str) -> bool:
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

    def assign(self, key: str, value: object) -> None:
        self.written[key] = Write(_encode(value), is_assignment=True)

    def put(self, key: str, value: object, lease: str, ttl: float | None, *, keep_lease: bool) -> None:
        """With `keep_lease`, the key keeps the lease of this transaction's earlier write, or else its stored lease."""
        if bool(lease) + (ttl is not None) + keep_lease > 1:
            raise TypeError("pass only one of lease, ttl and keep_lease")
        write = self.written.get(key, Write(b"", None)) if keep_lease else Write(b"", lease, ttl)
        if write.value is None:
            raise _missing(key)
        self.written[key] = write._replace(value=_encode(value))

    def delete(self, key: str) -> None:
        self.written[key] = Write(None)

    def keys_with_unknown_lease(self) -> list[str]:
        """Returns the keys that must be read before the commit."""
        return [key for key, write in self.written.items() if write.lease is None and key not in self.read]

    def check_kept_leases(self) -> None:
        """Raises KeyError for a missing key. It may just have expired, and must not return as a permanent key."""
        for key, write in self.written.items():
            if write.lease is None and self.read[key] is None:
                raise _missing(key)

    def detached_keys(self) -> list[str]:
        """Returns the keys that were read with a lease, and that an assignment makes permanent."""
        return [key for key, write in self.written.items() if write.is_assignment and self._stored_lease(key)]

    def body(self, granted: Mapping[str, str]) -> dict[str, Any]:
        """Returns the body of the commit request. The leases in `granted` replace the TTLs of their keys.

        The request applies the writes only if every key that the transaction has read is still unchanged. Reads alone
        need no comparison, because they all saw one revision.
        """
        compares = [
            {"key_b64": _name(key), "mod_revision": item.revision if item else 0} for key, item in self.read.items()
        ]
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
        return item.lease if item else ""


def _missing(key: str) -> KeyError:
    return KeyError(f"{key!r} does not exist, so it has no lease to keep; create it with ttl or lease instead")


def _name(key: str) -> str:
    return to_base64(to_bytes(key))


def _encode(value: object) -> bytes:
    """A value that is neither text nor bytes, such as a number, is converted with `str`."""
    return to_bytes(value if isinstance(value, (str, bytes, bytearray, memoryview)) else str(value))
