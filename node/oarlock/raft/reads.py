"""Implements linearizable reads with the ReadIndex protocol (thesis 6.4; safety rule 9, linearizable reads).

The leader confirms its leadership for a batch of reads with one round of heartbeats. Followers request a read index
from the leader. That request needs no round if the follower and the leader are a quorum, as with three voters.

    read A    read B, C          ack of 7 by a quorum
      |          |                      |
      v          v                      v
    round 7 ----------------------------+  round 8 (B, C) ------->
    sent after A arrived                   sent after B and C arrived

Invariants:
* A read joins the *next* round, because only heartbeats that are sent after the read arrives may confirm it.
* A follower's request confirms only that follower's reads, because it may be older than any other read.
* A reply also serves the follower's earlier requests, whose reads arrived even earlier. No request therefore has to
  expire in order to be repeated, and a late reply still counts.
* No read is confirmed until the leader has committed an entry in its own term, even if it is the only voter.

Details of safety rule 9 (linearizable reads):

* Followers echo the round's number. A resent round gets a new number, and a later round confirms earlier ones. At most
  one round is in flight. A reply does not wait for a durable term, because a vote in a later term does.
"""

from oarlock.raft import quorum
from oarlock.raft.effects import ReadReady
from oarlock.raft.errors import Busy, NotLeader
from oarlock.raft.following import learn_commit
from oarlock.raft.messages import ReadIndex, ReadIndexReply
from oarlock.raft.replication import send_heartbeats
from oarlock.raft.state import RaftState, Read, Role, Round
from oarlock.raft.types import NOBODY

FAILED = -1
MAX_WAITING_READS = 4096
"""The maximum length of each queue of waiting reads on a member.

All reads of one event loop iteration form a single entry in the queue, so a healthy member never reaches the limit.
"""


def read(state: RaftState, context: int) -> None:
    """Starts a local read. Raises NotLeader if no leader is known, or Busy if too many reads are waiting."""
    if state.role is Role.LEADER:
        if len(state.queued_reads) >= MAX_WAITING_READS:
            raise Busy("too many reads are waiting for confirmation by a quorum")
        state.queued_reads.append(Read(state.id, context))
        return
    if state.leader == NOBODY:
        raise NotLeader(NOBODY)
    if len(state.forwarded_reads) >= MAX_WAITING_READS:
        oldest, sent_at = next(iter(state.forwarded_reads.items()))
        if state.within_election_timeout(sent_at):
            raise Busy("too many reads are waiting for a response from the leader")
        _fail_forwarded(state, [oldest])  # All of these requests may be lost, and only a new one can release them.
    state.forwarded_reads[context] = state.now
    state.send(ReadIndex(state.id, state.leader, state.term, context))


def on_read_index(state: RaftState, message: ReadIndex) -> None:
    """Handles a request of the current term, which shows that its sender was in this term after the reads arrived."""
    request = Read(message.sender, message.context)
    if state.noop_committed and quorum.agreed(state.halves, lambda node: node in (state.id, message.sender)):
        _respond(state, request, state.commit)
    elif state.role is not Role.LEADER or len(state.queued_reads) >= MAX_WAITING_READS:
        _respond(state, request, FAILED)
    else:
        state.queued_reads.append(request)


def on_read_index_reply(state: RaftState, message: ReadIndexReply) -> None:
    """Releases the reads, and commits their read index, so that they need not wait for the next heartbeat."""
    if message.sender != state.leader or message.context not in state.forwarded_reads:
        return
    if message.index == FAILED:
        _fail_forwarded(state, [message.context])
        return
    while message.context in state.forwarded_reads:
        oldest = next(iter(state.forwarded_reads))
        del state.forwarded_reads[oldest]
        state.reads.append(ReadReady(oldest, message.index))
    learn_commit(state, message.index)


def advance(state: RaftState) -> None:
    """Completes the current heartbeat round if a quorum has confirmed it, and starts the next if reads are waiting."""
    if not state.noop_committed:
        return
    while True:
        if state.read_round is None:
            if not state.queued_reads:
                return
            send_heartbeats(state)
            state.read_round = Round(state.round, state.commit, state.queued_reads)
            state.queued_reads = []
        if not _confirmed(state, state.read_round.number):
            return
        for waiting in state.read_round.reads:
            _respond(state, waiting, state.read_round.index)
        state.read_round = None


def _confirmed(state: RaftState, number: int) -> bool:
    """Returns whether a quorum acknowledged this round or a later round. The leader counts only if it is a voter."""
    peers = state.peers
    return quorum.agreed(
        state.halves, lambda node: node == state.id or (node in peers and peers[node].acked_round >= number)
    )


def fail_all(state: RaftState) -> None:
    """Fails all waiting reads. After a leadership change, this member cannot determine a safe read index for them."""
    waiting = [*(state.read_round.reads if state.read_round else ()), *state.queued_reads]
    state.read_round = None
    state.queued_reads = []
    for pending in waiting:
        _respond(state, pending, FAILED)
    _fail_forwarded(state, list(state.forwarded_reads))


def _fail_forwarded(state: RaftState, contexts: list[int]) -> None:
    for context in contexts:
        del state.forwarded_reads[context]
        state.reads.append(ReadReady(context, FAILED))


def _respond(state: RaftState, waiting: Read, index: int) -> None:
    if waiting.origin == state.id:
        state.reads.append(ReadReady(waiting.context, index))
    else:
        state.send(ReadIndexReply(state.id, waiting.origin, state.term, waiting.context, index))
