"""Decides when a member that was paused may propose or forward writes again. See safety rule 8 (write outcomes).

During a pause, the peers close this member's streams, and may elect another leader. The member learns of both only a
moment after it resumes. A write that it sent in that moment would be lost, and could never be repeated.

Invariants:
* After a pause, writes stay queued until a quorum has confirmed the leader in a read round that started afterward.
* A follower starts that round only after its streams have had time to report that the peer has closed them.
"""

from math import inf

from oarlock.raft.core import Core
from oarlock.raft.options import Options
from oarlock.raft.state import Role
from oarlock.runtime.replica.reads import Reads

# An idle stream sends a frame in every second heartbeat interval, and the response to that frame needs a third.
STREAM_CHECK_HEARTBEATS = 3
STALL_HEARTBEATS = 2.5  # A member that has not run for this long may have requests whose clients have given up.
OLD_INPUT_SECONDS = 5.0  # After such a stall, it may take this long to accept and read the waiting connections.


def shortest_pause_seconds(options: Options) -> float:
    """Returns the length of a pause after which a peer may have given this member up."""
    margin_seconds = STREAM_CHECK_HEARTBEATS * options.heartbeat_seconds
    return max(options.election_timeout_seconds - margin_seconds, margin_seconds)


class PauseRecovery:
    def __init__(self, core: Core, reads: Reads) -> None:
        self._core, self._reads = core, reads
        self.holds_writes = False
        self.resumed_at = -inf  # The time limits of waiting requests start again at this time.
        self.old_input_until = -inf  # Until then, the kernel is asked whether the client of each write has left.
        self.probe_at = inf
        self._probes: set[int | None] = set()  # the contexts of the read index requests that can end the hold

    def stalled(self, now: float) -> None:
        """Records a pause of any length above STALL_HEARTBEATS, including one that the peers cannot have noticed."""
        self.old_input_until = now + OLD_INPUT_SECONDS

    def resumed(self, now: float) -> None:
        self.holds_writes, self.resumed_at = True, now
        self._probes.clear()
        self.probe(now)

    def probe(self, now: float) -> None:
        """Requests a read index. Call this method at `probe_at`, because the request or its reply may be lost."""
        heartbeat_seconds = self._core.options.heartbeat_seconds
        self.probe_at = now + heartbeat_seconds
        if self._core.role is Role.LEADER or now >= self.resumed_at + STREAM_CHECK_HEARTBEATS * heartbeat_seconds:
            self._probes.add(self._reads.start_round(now))

    def on_read_index(self, context: int, index: int) -> None:
        """Handles the result of any read index request. An `index` of -1 means that the request was rejected."""
        if index >= 0 and context in self._probes:
            self.holds_writes, self.probe_at = False, inf
        self._probes.discard(context)
