"""Defines the record of what one request uses. It accompanies the request from its first byte to its response."""

from collections.abc import Callable
from typing import Any, Final

from msgspec import Struct

from oarlock.runtime.replica.types import NO_CLIENT, Client
from oarlock.runtime.sharing.fair_queue import Flow
from oarlock.runtime.sharing.memory import Account, Grant, out_of_memory, unlimited_account
from oarlock.runtime.sharing.uploads import Upload

CALL_BYTES: Final = 4096  # the memory of a call without its request, or with a small response
LARGE_BYTES: Final = 16 << 10
NO_CONNECTION: Final = unlimited_account()


class RequestUsage(Struct, gc=False):
    account: Account = NO_CONNECTION
    flow: Flow = NO_CONNECTION.flow  # (kind of work, name of the caller, number of the connection)
    request_bytes: int = 0
    client: Client = NO_CLIENT  # It must not refer back to this record, which the garbage collector does not track.
    response_bytes: int = 0
    reserved_bytes: int = 0  # The protocol releases this memory when the request ends.
    upload: Upload | None = None  # the admission of a large HTTP body, which `release` closes
    grant: Grant | None = None  # the working memory that the request holds or awaits
    key: bytes = b""  # the first key or prefix that the request names
    keys: int = 0  # the keys that the request has read or named
    counted_keys: int = 0  # the part of `keys` that is already in the load table
    write_steps: int = 1  # the estimated cost of applying the request's command, in puts
    waits_on_purpose: bool = False  # True for streams, long polls and waiting locks, which are never slow
    is_proposed: bool = False  # True once the driver has received a command of the request
    is_prepared: bool = False  # True if the request has no task, so that it waits only for admission and for Raft
    # If this is set, a write waits for admission as long as earlier writes complete. It is called with the waiter.
    restart_timeout: Callable[[Any], None] | None = None
    # These fields hold the time for which the request has waited, by cause.
    queue_seconds: float = 0.0
    memory_seconds: float = 0.0
    raft_seconds: float = 0.0
    client_seconds: float = 0.0

    def identify(self, token_name: str) -> None:
        """Attributes the request and its connection to the token that the request has presented."""
        if self.account is not NO_CONNECTION:
            if token_name != self.account.token_name:
                self.account.identify(token_name)
            self.flow = self.account.flow

    def reserve(self, size_bytes: int) -> bool:
        """Reserves memory until the request ends. Returns False if the request must be refused."""
        if is_reserved := self.account.reserve(size_bytes):
            self.reserved_bytes += size_bytes
        return is_reserved

    def hold(self, size_bytes: int) -> None:
        """Counts memory that is already in use, until the request ends."""
        self.account.add(size_bytes)
        self.reserved_bytes += size_bytes

    def release_grant(self) -> None:
        """Releases the request's working memory. Call this method before any wait for the client."""
        if self.grant is not None:
            self.grant.release()
            self.grant = None

    def check_response(self, size_bytes: int) -> None:
        """Raises RequestError if the member cannot afford a large response that the client may read slowly."""
        if size_bytes > CALL_BYTES and not self.account.allows(size_bytes):
            raise out_of_memory()

    def release(self) -> None:
        self.account.add(-self.reserved_bytes)
        self.reserved_bytes = 0
        if self.upload is not None:
            self.upload.close()
