"""Records coverage points, which are named situations that show in the members' logs, messages and counters.

The long tests fail if no run reaches one of POINTS, because that situation would be untested. Recording a point never
changes a member's behavior.
"""

import asyncio
import sys
from collections.abc import Callable, MutableMapping
from typing import TYPE_CHECKING, Any

import structlog
from tests.simulation.infrastructure.scheduler import Loop, Violated, World

from oarlock.machine.errors import StateOutOfSpace
from oarlock.peers.messages import Forward, ForwardReply, PeerMessage
from oarlock.raft.core import Core
from oarlock.raft.messages import (
    AppendReply,
    CommitNotice,
    PreVoteReply,
    ReadIndexReply,
    SnapshotOffer,
    SnapshotRefusal,
    TimeoutNow,
    VoteReply,
)
from oarlock.raft.types import PlacedConfiguration
from oarlock.runtime.node import Node
from oarlock.storage.errors import StorageError

if TYPE_CHECKING:
    from tests.simulation.infrastructure.http_exchange import Response
    from tests.simulation.infrastructure.process import Process

POINTS = (
    *("raft: became pre_candidate", "raft: became candidate", "raft: became leader", "raft: became follower"),
    *("raft: a pre-vote was refused", "raft: a vote was refused", "raft: an append was refused"),
    *("raft: the log was truncated", "raft: a leader stepped down in its own term"),
    *("raft: a leader stepped down for its disk", "raft: a leader handed over"),
    *("raft: a joint configuration began", "raft: a joint configuration ended", "raft: a learner was promoted"),
    *("raft: a configuration was rolled back", "raft: a joint configuration was rolled back"),
    *(
        "raft: a leader started its own removal",
        "raft: shrunk to one voter",
        "raft: a new member learned of its first leader",
    ),
    *("raft: a snapshot was offered", "raft: a follower's read was confirmed"),
    *("storage: a torn tail was cut", "storage: a failed write ended the process"),
    *("log: member_recovered, reused", "log: member_recovered, rebuilt", "log: member_disabled, Corrupt"),
    *("log: disk_full", "log: snapshot_installed", "log: snapshot_compressed"),
    *("log: disk_space_low", "log: snapshot_taken", "log: member_stopped"),
    *("log: start_delayed", "log: snapshot_failed", "log: cluster_joined"),
    *("log: member_removed", "log: member_reset"),
    *("runtime: a forward", "runtime: many commands were forwarded at once", "runtime: refused, forward_broken"),
    *("runtime: refused, no_leader", "runtime: refused, out_of_space", "runtime: refused, stopping"),
    *("runtime: refused, awaiting_members", "runtime: refused, superseded", "runtime: snapshots_installed"),
    *("peers: reconnects", "peers: streams_silent", "peers: dial_failures", "peers: dropped, no_stream"),
    *("peers: rejected, removed", "peers: rejected, wrong_target", "peers: rejected, not_ready"),
    *("peers: a snapshot came in parts", "network: a message lost", "network: a message duplicated"),
    *("network: messages reordered", "client: retried under its key", "client: request timed out"),
    *("runtime: refused, leadership_lost", "admin: refused, precondition_failed", "admin: refused, bad_target"),
    *("admin: refused, would_lose_quorum", "admin: a change of members was committed", "admin: a member was reset"),
    *(
        "admin: a diverged member was identified manually",
        "admin: a learner was made a voter",
        "admin: a voter was demoted",
    ),
    *("admin: a member was moved", "raft: a configuration was committed", "raft: a persist token of an old term"),
    *("crash: in a write of the log", "peers: an interrupted snapshot was resumed"),
    *("fault: killed as a write begins", "fault: killed as a write is done", "fault: killed in a thread"),
    *(
        "fault: killed as a thread is done",
        "fault: snapshot transfer interrupted",
        "fault: killed as a message is sent",
    ),
    *("fault: killed as a message arrives", "fault: killed as entries are applied"),
    *("fault: kill -9", "fault: the leader killed", "fault: several killed at once", "fault: power loss"),
    *("fault: power loss of all at once", "fault: clean stop", "fault: SIGSTOP", "fault: partition"),
    *("fault: one-way cut", "fault: the leader isolated", "fault: a leader deposed", "fault: connections broken"),
    *("fault: connections blackholed", "fault: a member at another address"),
    *("fault: the leader frozen and cut off", "fault: messages lost, duplicated, reordered", "fault: slow network"),
    *("fault: slow disk", "fault: hung disk", "fault: failing disk", "fault: full disk", "fault: disk wiped"),
    *("fault: an old disk comes back", "fault: a bit of the log flipped", "fault: a bit of a snapshot flipped"),
    *("fault: clock jump", "fault: wall clock jump", "fault: upgrade", "fault: an outdated member upgraded"),
    *("fault: state divergence", "log: states_differ"),
    *(
        "fault: ring partition",
        "fault: bridge partition",
        "fault: a bit of a running member's snapshot flipped",
        "log: snapshot_damaged",
    ),
    *("raft: an offered snapshot was refused", "raft: a leader appended a configuration without itself"),
    *("raft: a leader was elected again", "client: answered by a learner", "client: its key had not changed"),
    *("client: answered from a snapshot that came after the request", "client: asked for the next page"),
    *("client: a repeat got the recorded result", "client: a repeat came after its record expired"),
    *("client: refused, idempotency_expired", "client: refused, timeout", "client: refused, unfinished"),
    *("client: refused, compacted", "client: refused, future_revision"),
    *("admin: a snapshot was taken", "machine: no room to apply"),
    *("machine: the history was compacted", "end: a short history was searched", "end: all checks passed"),
    *("storage: a process ended without any snapshot", "log: temporary_snapshot_deleted", "runtime: wal_entries_read"),
    *("fault: defragmentation", "log: defragmentation_finished", "log: defragmentation_failed", "log: scrub_finished"),
    *("fault: a bit of the state flipped", "log: state_damaged", "log: state_repaired"),
    *("storage: a snapshot was free of the damage", "client: read a value of several pages"),
    "fault: power loss during a recovery",
)
FIXED_SEEDS = range(125)  # coverage is measured on these seeds
RESERVE_SEEDS = range(125, 325)  # these run only while a point has not been reached
FLOORS = {  # lower bounds for the sums over FIXED_SEEDS
    "raft: became leader": 350,
    "crashes": 500,
    "log: snapshot_installed": 50,
    "raft: a configuration was committed": 350,
    "acknowledged writes": 14_000,
}
CI_SEEDS = FIXED_SEEDS[:30]
CI_FLOORS = {  # lower bounds for the sums over CI_SEEDS
    "raft: became leader": 85,
    "crashes": 35,
    "log: snapshot_installed": 15,
    "raft: a configuration was committed": 100,
    "acknowledged writes": 5_000,
}
CRASHES = ("fault: kill -9", "fault: power loss", "fault: the leader killed", "log: fatal")

FAILURES = ("member_failed", "housekeeping_failed")  # Only a storage fault may cause these log events.
# the log fields that the trace does not list as name=value
OMITTED_FIELDS = ("configuration", "ts", "level", "event", "why", "bytes")


class LogTap:
    """Turns each log event of a member into a trace line and a coverage point."""

    def __init__(self, world: World) -> None:
        self.world = world

    def __enter__(self) -> None:
        structlog.configure(processors=[self], logger_factory=structlog.ReturnLoggerFactory())

    def __exit__(self, *_: object) -> None:
        structlog.reset_defaults()

    def __call__(self, _: object, method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
        loop = asyncio._get_running_loop()
        name = loop.name if isinstance(loop, Loop) else "?"
        what = str(event["event"])
        if what == "request_slow":  # Requests are timed with the real clock, which must not affect a trace.
            raise structlog.DropEvent
        details = " ".join(
            f"{k}={v}" for k, v in event.items() if k not in OMITTED_FIELDS and not isinstance(v, (list, tuple))
        )
        why = f": {event['why']}" if "why" in event else ""
        self.world.note(name, f"{what} {details}{why}")
        state = f", {event['state']}" if isinstance(event.get("state"), str) else ""
        self.world.reach(f"log: {what}{state}")
        self.world.on_log(name, event)
        failure = sys.exc_info()[1] if event.get("exc_info") is True else event.get("exc_info")
        if what in FAILURES and failure and not isinstance(failure, (OSError, StorageError, StateOutOfSpace)):
            self.world.violation = Violated(f"[uncaught] {name}: the member failed: {failure!r}")
        if event.get("cut_bytes"):
            self.world.reach("storage: a torn tail was cut")
        raise structlog.DropEvent


def tap_messages(world: World, node: Node) -> None:
    """Records coverage points for the peer messages that the member receives."""
    deliver: Callable[[PeerMessage], None] = node.transport._on_message

    def look(message: PeerMessage) -> None:
        point = _point_of(message)
        if point:
            world.reach(point)
        deliver(message)

    node.transport._on_message = look


def observe_response(process: Process, callback: Callable[[Response], None]) -> Callable[[Response], None]:
    """Wraps `callback` to record coverage points for the response. Call this when the request starts."""
    state = process.state

    def on_response(response: Response) -> None:
        world, node = process.world, process.node
        if response.status == 304:
            world.reach("client: its key had not changed")
        if response.status < 400 and node is not None and node.driver is not None:
            if process.state is not state:
                world.reach("client: answered from a snapshot that came after the request")
            if any(one.id == node.node_id for one in node.driver.core.placed.configuration.learners):
                world.reach("client: answered by a learner")
        callback(response)

    return on_response


def _point_of(message: PeerMessage) -> str:
    match message:
        case PreVoteReply(granted=False):
            return "raft: a pre-vote was refused"
        case VoteReply(granted=False):
            return "raft: a vote was refused"
        case AppendReply(accepted=False):
            return "raft: an append was refused"
        case SnapshotOffer():
            return "raft: a snapshot was offered"
        case SnapshotRefusal():
            return "raft: an offered snapshot was refused"
        case TimeoutNow():
            return "raft: a leader handed over"
        case ReadIndexReply():
            return "raft: a follower's read was confirmed"
        case CommitNotice():
            return "raft: a watched follower was notified of a commit"
        case Forward(commands=commands):
            return "runtime: many commands were forwarded at once" if len(commands) > 1 else "runtime: a forward"
        case ForwardReply():
            return "runtime: a forward was answered"
    return ""


def record_configuration(world: World, name: str, core: Core, before: PlacedConfiguration | None) -> None:
    """Records a trace line and coverage points if the member's latest configuration has changed."""
    now, new = core.placed, core.placed.configuration
    if before is None or before == now:
        return
    old = before.configuration
    world.note(name, f"configuration {now.id}: {[m.id for m in new.voters]}{' joint' if new.outgoing else ''}")
    if (now.term, now.index) < (before.term, before.index):
        world.reach("raft: a configuration was rolled back")
        if old.outgoing:
            world.reach("raft: a joint configuration was rolled back")
    elif new.outgoing:
        world.reach("raft: a joint configuration began")
        if core.node_id not in [m.id for m in new.voters] and core.leader == core.node_id:
            world.reach("raft: a leader started its own removal")
    elif old.outgoing:
        world.reach("raft: a joint configuration ended")
        if core.node_id not in [m.id for m in new.voters] and core.leader == core.node_id:
            world.reach("raft: a leader appended a configuration without itself")
    if any(m.id in [one.id for one in old.learners if one.promote] for m in new.voters):
        world.reach("raft: a learner was promoted")
    if len(new.voters) == 1 and len(old.voters or old.outgoing) > 1:
        world.reach("raft: shrunk to one voter")


def record_counters(world: World, node: Node) -> None:
    """Records a coverage point for each nonzero counter of a process that is ending."""
    peers, counted = node.transport.counters, node.metrics
    for kind in ("dropped", "rejected", "refused"):
        for why in getattr(peers, kind):
            world.reach(f"peers: {kind}, {why}")
    for name in ("streams_silent", "streams_stalled", "reconnects", "dial_failures", "snapshot_bytes_received"):
        if getattr(peers, name):
            world.reach(f"peers: {name}")
    for name in ("snapshots_taken", "snapshots_installed", "snapshot_failures", "wal_entries_read"):
        if getattr(counted, name):
            world.reach(f"runtime: {name}")
    if node.driver is not None:
        if node.driver.data.snapshots.keep_from() is None:
            world.reach("storage: a process ended without any snapshot")
        if node.driver.replica.writes.conflicts:
            world.reach("execution: a conflict was requeued")
        for error in node.driver.core.remote_errors:
            world.reach(f"raft: remote error, {error}")
        for why in node.driver.replica.outputs.rejection_counts:
            world.reach(f"runtime: refused, {why}")
