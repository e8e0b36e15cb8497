"""Implements the receiving end of a stream: requests it from the peer, reads it, and reopens it when it breaks.

Invariants:
* Whatever a peer sends, no exception escapes from this module. An invalid frame closes the stream, and an invalid
  message is dropped.
* This member never waits indefinitely for the peer. Opening a stream has a timeout, and a stream is closed after
  `silence_seconds` without data.
* The time since the last data arrived is counted in the transport's timer ticks, one per heartbeat interval. No ticks
  occur while this process is paused, so a pause is not mistaken for a silent peer.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from random import Random
from typing import NamedTuple, Protocol

from oarlock.peers.client import (
    DialAddress,
    HandshakeRejected,
    PeerClient,
    PeerGone,
    PeerUnreachable,
    check_response,
    is_cluster_mismatch,
    removed_by,
)
from oarlock.peers.frames import FrameError, FrameReader
from oarlock.peers.handshake import Handshake, HandshakeKind, HandshakeResult, Process
from oarlock.peers.messages import KINDS, PeerMessage, StreamKind, Undecodable, decode_message
from oarlock.peers.options import SLOW_STAGE_FACTOR, PeerCounters, PeerOptions
from oarlock.peers.stream_client import DialStage, StreamBroken
from oarlock.raft.types import NodeId

BULK_BYTES = 1024  # Empty frames and empty appends stay far below this size per heartbeat interval.


class PeerError(NamedTuple):
    cause: str  # lookup_failed | rejected | unreachable
    message: str


class LinkOwner(Protocol):
    """The interface that a `Link` needs from its transport."""

    client: PeerClient
    options: PeerOptions
    counters: PeerCounters
    rng: Random

    def handshake_for(self, peer: NodeId, kind: HandshakeKind) -> Handshake: ...
    def addresses_of(self, peer: NodeId) -> list[DialAddress]: ...
    def deliver(self, message: PeerMessage) -> None: ...
    async def check_release(self, response: Handshake, address: DialAddress) -> None: ...
    def admit_response(self, response: Handshake) -> None: ...
    def received_handshake(self, handshake: Handshake) -> None: ...
    def stream_closed(self, peer: NodeId, kind: StreamKind) -> None: ...
    def connections_refused(self, addresses: Collection[DialAddress], peer: NodeId) -> None: ...
    def reported_removed(self, reporter: NodeId) -> None: ...
    def reported_stale(self, reporter: NodeId) -> None: ...


class Link:
    """One of the two streams on which this member receives messages from `peer`.

    After `start`, the stream is reopened whenever it breaks, until `stop` is called.
    """

    def __init__(self, owner: LinkOwner, peer: NodeId, kind: StreamKind) -> None:
        self.peer = peer
        self.kind = kind
        self.connected = False
        self.process: Process | None = None  # the process that sends on the stream, valid while `connected`
        self.last_failure = ""  # why the stream is not open, for the transport's status
        self._owner = owner
        self._stage = DialStage.TCP  # of the latest connection attempt
        self._error: PeerError | None = None  # None until an attempt has failed since the stream was last open
        self._failing_since = 0.0
        self._has_lasted = False
        self._reader = FrameReader()
        self.is_receiving_bulk = False  # whether the last heartbeat interval brought at least BULK_BYTES
        self._received_bytes = 0  # since the last tick
        self._quiet_ticks = 0
        self._opened_at = -1.0  # when the latest stream was opened
        self._silence_timeout: asyncio.Timeout | None = None
        self._dial_timeout: asyncio.Timeout | None = None
        self._retry_requested = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    @property
    def lasting_error(self) -> PeerError | None:
        return self._error if self._has_lasted else None

    def start(self) -> None:
        self._task = asyncio.create_task(self._run(), name=f"hear-{self.kind}-{self.peer}")

    def stop(self) -> asyncio.Task[None]:
        """Cancels the task that reads the stream, and returns that task so that the caller can wait for it.

        It is safe to call this method while a message is being delivered.
        """
        assert self._task is not None, "stop() follows start()"
        self._task.cancel()
        return self._task

    def retry_soon(self, moved: bool) -> None:
        """Shortens the backoff before the next connection attempt. Call it when the peer is known to be alive.

        A short minimum delay still applies. If `moved` is True, the peer's address has changed, and this method also
        aborts the connection attempt to the old address.
        """
        self._retry_requested.set()
        if moved and self._dial_timeout is not None:
            self._dial_timeout.reschedule(asyncio.get_running_loop().time())
            self._dial_timeout = None  # An expired timeout cannot be rescheduled.

    def tick(self, silence_ticks: int) -> None:
        """Runs once per heartbeat interval, and closes the stream after `silence_ticks` ticks without data."""
        received_bytes, self._received_bytes = self._received_bytes, 0
        self.is_receiving_bulk = received_bytes >= BULK_BYTES
        if self._silence_timeout is None:
            return
        if received_bytes:
            self._quiet_ticks = 0
            return
        self._quiet_ticks += 1
        if self._quiet_ticks >= silence_ticks:
            self._silence_timeout.reschedule(asyncio.get_running_loop().time())
            self._silence_timeout = None  # An expired timeout cannot be rescheduled.

    async def _run(self) -> None:
        options, rng, loop = self._owner.options, self._owner.rng, asyncio.get_running_loop()
        backoff = options.backoff_min_seconds
        while True:
            self._retry_requested.clear()
            opened_at = self._opened_at
            try:
                await self._try_addresses()
            except Exception as error:
                # A local callback raised, which has closed the stream. Report the error, and open a new stream.
                loop.call_exception_handler(
                    {"message": f"receiving from {self.peer} failed", "exception": error, "task": self._task}
                )
            if self._opened_at != opened_at:
                self._owner.counters.reconnects += 1
                if loop.time() - self._opened_at > options.backoff_max_seconds:
                    backoff = options.backoff_min_seconds  # Only a long-lived stream resets the backoff.
            # The jitter keeps members from reconnecting in lockstep after they were disconnected together. `retry_soon`
            # cannot skip the first sleep. Otherwise two members could break each other's streams in a tight loop.
            await asyncio.sleep(options.backoff_min_seconds * rng.uniform(0.5, 1.0))
            with suppress(TimeoutError):
                async with asyncio.timeout(backoff * rng.uniform(0.5, 1.0)):
                    await self._retry_requested.wait()
            backoff = min(backoff * 2, options.backoff_max_seconds)

    async def _try_addresses(self) -> None:
        """Tries each of the peer's addresses once. Stops early if a stream opens or the addresses change."""
        addresses = self._owner.addresses_of(self.peer)
        refused = []
        errors: dict[str, PeerError] = {}  # by host name
        for address in addresses:
            if self._owner.addresses_of(self.peer) != addresses:
                return
            handshake = self._owner.handshake_for(self.peer, HandshakeKind(self.kind.value))
            try:
                if await self._read_stream(address, handshake):
                    return
            except HandshakeRejected as rejection:
                self.last_failure = str(rejection)
                why = rejection.why if rejection.code == HandshakeResult.UNKNOWN_FORMAT else rejection.code
                errors[address.name] = PeerError("rejected", f"{address.base_url}: {why}")
                self._owner.counters.refused[rejection.code] += 1
                reporter = removed_by(handshake, rejection)
                if reporter is not None:
                    self._owner.reported_removed(reporter)
                elif is_cluster_mismatch(handshake, rejection):
                    self._owner.reported_stale(self.peer)
            except PeerUnreachable as error:
                self.last_failure = str(error)
                cause = "lookup_failed" if self._stage is DialStage.LOOKUP else "unreachable"
                errors[address.name] = PeerError(cause, self.last_failure)
                self._owner.counters.dial_failures += 1
                if isinstance(error, PeerGone):
                    refused.append(address)
        if addresses:  # The first name is the configured name. The others may belong to different members.
            self._record_error(errors.get(addresses[0].name))
        self._owner.connections_refused(refused, self.peer)

    def _record_error(self, error: PeerError | None) -> None:
        now = asyncio.get_running_loop().time()
        if self._error is None:
            self._failing_since = now
        self._error, self._has_lasted = error, now - self._failing_since >= self._owner.options.lasting_seconds

    async def _read_stream(self, address: DialAddress, handshake: Handshake) -> bool:
        """Opens the stream, and reads it until it ends. Returns True if it was opened."""
        opened = False
        timeout = self._dial_timeout = asyncio.timeout(self._owner.options.dial_timeout_seconds)
        try:
            opening = self._owner.client.open_stream(
                address, f"/raft/stream?kind={self.kind}", handshake, self._enter_stage
            )
            async with timeout, opening as (stream, response):
                check_response(handshake, response)
                await self._owner.check_release(response, address)
                self._owner.admit_response(response)
                opened = True
                self._opened(timeout, response)
                await stream.read(self._receive_chunk)
                self.last_failure = "the peer ended the stream"
        except TimeoutError:
            if not opened:
                source = " to the name lookup" if self._stage is DialStage.LOOKUP else ""
                raise PeerUnreachable(f"{address.base_url}: no response{source} within the timeout") from None
            self._owner.counters.streams_silent += 1
            self.last_failure = "the peer stopped sending data"
        except FrameError as error:
            self._owner.counters.rejected[error.code] += 1
            self.last_failure = str(error)
        except StreamBroken as error:
            self.last_failure = f"the stream broke: {error}"
        finally:
            self.connected = False
            self._silence_timeout = self._dial_timeout = None
            if opened:
                self._owner.stream_closed(self.peer, self.kind)
        return opened

    def _opened(self, timeout: asyncio.Timeout, response: Handshake) -> None:
        timeout.reschedule(None)  # From here on, `tick` decides when the timeout expires.
        self._dial_timeout, self._silence_timeout = None, timeout
        self._reader = FrameReader()
        self._received_bytes = 1  # The response's headers are a sign of life, but are not data.
        self._quiet_ticks = 0
        self._opened_at = asyncio.get_running_loop().time()
        self.connected, self.process = True, response.process
        self.last_failure, self._error = "", None
        self._owner.counters.streams_opened += 1
        self._owner.received_handshake(response)

    def _enter_stage(self, stage: DialStage) -> None:
        """Gives each stage its own timeout, because their sum exceeds one timeout on a slow link.

        A TLS handshake needs several round trips and CPU time on both sides, so it gets more. So does a lookup that
        keeps failing. Either could otherwise be aborted and repeated forever.
        """
        self._stage, timeout, error = stage, self._dial_timeout, self.lasting_error
        is_slow_lookup = stage is DialStage.LOOKUP and error is not None and error.cause == "lookup_failed"
        if timeout is not None and not timeout.expired():
            factor = SLOW_STAGE_FACTOR if stage is DialStage.TLS or is_slow_lookup else 1
            seconds = factor * self._owner.options.dial_timeout_seconds
            timeout.reschedule(asyncio.get_running_loop().time() + seconds)

    def _receive_chunk(self, chunk: bytes) -> None:
        """Delivers the messages in `chunk` immediately, within the same event loop iteration. Raises FrameError."""
        self._received_bytes += len(chunk)
        self._owner.counters.bytes_received += len(chunk)
        for payload in self._reader.feed(chunk):
            self._receive_frame(payload, self._owner.counters)

    def _receive_frame(self, payload: bytes, counters: PeerCounters) -> None:
        counters.frames_received += 1
        try:
            message = decode_message(payload)
        except Undecodable:
            # A newer member may send unknown message types, so the stream stays open: rule 34 (mixed versions).
            counters.rejected["undecodable"] += 1
            return
        if message.sender != self.peer:
            counters.rejected["misaddressed"] += 1
            return
        if KINDS[message.__class__] is not self.kind:
            counters.rejected["wrong_stream"] += 1
            return
        self._owner.deliver(message)
