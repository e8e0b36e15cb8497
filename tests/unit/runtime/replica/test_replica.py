"""The sans-IO member: what becomes of writes, on the member that took them (rules 5, 8, 32, 33, 34)."""

import pytest
from tests.support.raft.cluster import node_id
from tests.support.replica_cluster import ReplicaCluster

from oarlock.api.http.errors import to_problem
from oarlock.machine.command import Command, Result, decode_batch
from oarlock.peers.messages import Forward, ForwardedCommand, ForwardReply, ForwardResult, Report
from oarlock.raft.messages import Append, AppendReply, TimeoutNow
from oarlock.raft.options import Options
from oarlock.raft.types import EntryKind
from oarlock.runtime.errors import RequestError, leader_changed
from oarlock.runtime.replica.cluster_version import MemberVersions
from oarlock.runtime.replica.forwarding import to_wire, unpack
from oarlock.runtime.replica.reads import PendingLeaderRequest
from oarlock.runtime.replica.state_hash_comparison import REPORT_VALID_SECONDS
from oarlock.runtime.replica.types import ReplicaLimits

UNDECIDED = ReplicaLimits().undecided_seconds


def refused(cluster: ReplicaCluster, payload: bytes) -> tuple[str, str, int]:
    rejection = cluster.rejections[payload]
    return rejection.code, rejection.outcome, to_problem(rejection).status


def lone_leader(cluster: ReplicaCluster) -> tuple[str, str]:
    """A leader cut off with two entries that nobody else has, b"lost-1" and b"lost-2"; and the rest of the names."""
    old = cluster.elect()
    rest = "".join(id[0] for id in cluster.sites if id[0] != old)
    cluster.split(old, rest)
    cluster.submit(old, b"lost-1")
    cluster.submit(old, b"lost-2")
    cluster.run(2 * cluster[old].limits.batch_delay_seconds)  # the second gathers behind the first for so long
    return old, rest


# -- outcomes ------------------------------------------------------------------------------------------------------


def test_overwritten_proposal_fails_only_once_its_replacement_is_committed() -> None:
    """X6, rule 8: `not_applied` comes with the other term's entry committed at the same index, and not a moment
    before: not with the step-down, and not with the truncation."""
    cluster = ReplicaCluster("abc")
    old, rest = lone_leader(cluster)
    index = cluster[old].core.last_index - 1
    new = cluster.elect(rest)
    cluster.until(lambda: not cluster.leads(old))
    assert not cluster.rejections  # stepped down
    cluster.site(old).apply_waits = True
    cluster.split("abc")
    assert cluster.until(lambda: cluster[old].core.term_at(index) == cluster[new].core.term, 3.0)
    assert not cluster.rejections  # truncated
    cluster.heal()
    cluster.settle()
    assert refused(cluster, b"lost-1") == ("superseded", "not_applied", 503)
    assert cluster.rejections[b"lost-1"].retryable
    assert b"lost-2" not in cluster.rejections  # the log has not grown over its place yet
    cluster.submit(cluster.elect(), b"more")
    cluster.settle()
    assert refused(cluster, b"lost-2") == ("superseded", "not_applied", 503)
    cluster.check_outcomes()


def test_truncation_alone_does_not_fail_a_proposal() -> None:
    """Rule 8: the entry is gone from this log, but as long as nothing is committed there it may yet come back."""
    cluster = ReplicaCluster("abc")
    old, rest = lone_leader(cluster)
    new = cluster.elect(rest)
    index = cluster[old].core.last_index - 1
    cluster.run(2.5)
    # Only an append with the new leader's no-op arrives, and it says nothing of the commit.
    member = cluster[old]
    noop = cluster[new].core.entries(index, index)[0]
    before = cluster[new].core.term_at(index - 1)
    assert before is not None
    member.receive(
        Append(node_id(new), node_id(old), cluster[new].core.term, index - 1, before, 0, (noop,)), cluster.now
    )
    cluster._turns()
    assert member.core.term_at(index) == noop.term
    assert not cluster.rejections
    cluster.heal()
    cluster.settle()
    assert refused(cluster, b"lost-1")[:2] == ("superseded", "not_applied")
    cluster.check_outcomes()


def test_proposal_committed_by_the_next_leader_returns_its_result() -> None:
    """Rule 8: a step-down is not an end. The entry was replicated, the next leader commits it, its waiter hears so."""
    cluster = ReplicaCluster("abc")
    old = cluster.elect()
    cluster.eat = lambda m: m.to == node_id(old)  # nothing comes back, but what it sends arrives
    cluster.submit(old, b"survivor")
    cluster.run(0.05)
    cluster.split(old, "".join(n for n in "abc" if n != old))
    cluster.elect("".join(n for n in "abc" if n != old))
    assert not cluster.results
    assert not cluster.rejections
    cluster.heal()
    cluster.settle()
    assert cluster.results[b"survivor"].body == b"survivor"
    cluster.check_outcomes()


def test_timeout_reported_as_unknown() -> None:
    """X1, rule 8: what a former leader cannot decide for long is unknown, and its room is given back. Without that it
    would refuse everybody with 429 until the log of the others happens to grow over it."""
    cluster = ReplicaCluster("abc", limits=ReplicaLimits(in_flight_bytes=1000))
    old = cluster.elect()
    cluster.split(old, "".join(n for n in "abc" if n != old))
    for number in range(3):
        cluster.submit(old, b"%d" % number * 150)
    with pytest.raises(RequestError) as full:
        cluster.submit(old, b"x" * 400)
    assert full.value.code == "overloaded"
    cluster.elect("".join(n for n in "abc" if n != old))
    cluster.heal()
    cluster.settle()
    cluster.run(UNDECIDED + 2.0)
    outcomes = {p[:1]: refused(cluster, p)[:2] for p in cluster.rejections}
    assert set(outcomes) == {b"0", b"1", b"2"}
    assert ("leadership_lost", "unknown") in outcomes.values()  # beyond the end of the others' log
    assert cluster[old].writes.in_flight_bytes == 0
    cluster.submit(old, b"again")
    cluster.run(1.0)
    assert b"again" in cluster.results
    cluster.check_outcomes()


def test_apply_lag_backpressure() -> None:
    """F3: while a leader's machine stands still, what is committed and not applied holds back what comes. Nothing is
    given up meanwhile: the leader has it in its log."""
    cluster = ReplicaCluster("abc", limits=ReplicaLimits(in_flight_bytes=1000))
    leader = cluster.elect()
    cluster.site(leader).apply_waits = True
    for number in range(7):
        cluster.submit(leader, b"%d" % number)
        cluster.run(0.1)
    with pytest.raises(RequestError):
        cluster.submit(leader, b"too much")
    cluster.run(UNDECIDED + 5.0)
    assert cluster.leads(leader)
    assert not cluster.rejections
    with pytest.raises(RequestError):
        cluster.submit(leader, b"too much")
    cluster.heal()
    cluster.run(1.0)
    assert len(cluster.results) == 7
    assert cluster[leader].writes.in_flight_bytes == 0


def test_proposal_covered_by_an_installed_snapshot_has_unknown_outcome() -> None:
    """Rule 8: the log that would tell is gone, so nobody says `not_applied`; the entry may be in the snapshot."""
    cluster = ReplicaCluster("abc")
    old = cluster.elect()
    rest = "".join(n for n in "abc" if n != old)
    cluster.eat = lambda m: m.to == node_id(old)
    cluster.submit(old, b"inside")  # reaches the others
    cluster.run(0.05)
    cluster.split(old, rest)
    cluster.submit(old, b"outside")  # reaches nobody
    new = cluster.elect(rest)
    for number in range(5):
        cluster.submit(new, b"%d" % number)
        cluster.run(0.1)
    cluster.until(lambda: all(cluster.site(n).machine.index == cluster[new].core.last_index for n in rest))
    for name in rest:
        cluster.snapshot(name)
    cluster.heal()
    cluster.settle()
    assert refused(cluster, b"inside") == ("snapshot_installed", "unknown", 504)
    assert refused(cluster, b"outside") == ("snapshot_installed", "unknown", 504)
    assert [p for p in cluster.payloads() if p in (b"inside", b"outside")] == [b"inside"]
    assert cluster[old].writes.in_flight_bytes == 0
    cluster.check_outcomes()


def test_stop_fails_every_pending_request_with_the_correct_outcome() -> None:
    """Rule 8: what was proposed or forwarded is unknown, what still waited was not applied; nobody waits on."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    name = cluster.follower(leader)
    cluster.split(leader, *(n for n in "abc" if n != leader))
    cluster.submit(leader, b"proposed")
    cluster.read(leader, b"read")
    cluster.stop(leader)
    assert refused(cluster, b"proposed") == ("stopping", "unknown", 504)
    assert refused(cluster, b"read")[0] == "stopping"

    cluster.run(0.1)
    cluster.eat = lambda m: isinstance(m, Forward)
    cluster.until(lambda: False, 3.0)
    cluster.submit(name, b"queued")  # no leader: it waits
    cluster.stop(name)
    assert refused(cluster, b"queued")[:2] == ("stopping", "not_applied")
    member = cluster[name]
    assert member.writes.in_flight_bytes == 0
    with pytest.raises(RequestError) as late:
        member.writes.submit(Command(b"late"), b"late", cluster.now)
    assert (late.value.code, late.value.outcome) == ("stopping", "not_applied")


def test_a_write_without_a_leader_waits_as_long_as_most_elections_take() -> None:
    """It was handed to nobody: `not_applied`, and worth trying again; but first it waits for a leader to come."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    cluster.split(*"abc")
    cluster.until(lambda: not cluster.leads(leader))
    cluster.submit(leader, b"early")
    cluster.run(2.5)
    assert not cluster.rejections
    cluster.run(1.0)
    assert refused(cluster, b"early") == ("no_leader", "not_applied", 503)
    assert cluster[leader].writes.in_flight_bytes == 0
    cluster.submit(leader, b"soon")
    cluster.heal()
    cluster.run(5.0)
    assert (b"soon" in cluster.results) != (b"soon" in cluster.rejections)
    cluster.settle()
    cluster.check_outcomes()


# -- forwarding ----------------------------------------------------------------------------------------------------


def test_follower_forwards_in_one_batch_and_relays_the_results() -> None:
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    name = cluster.follower(leader)
    member = cluster[name]
    for payload in (b"1", b"2", b"3"):
        member.writes.submit(Command(payload), payload, cluster.now)
    cluster._turns()
    cluster.run(1.0)
    assert {p: r.body for p, r in cluster.results.items()} == {b"1": b"1", b"2": b"2", b"3": b"3"}
    assert [len(m.commands) for m in cluster.sent if isinstance(m, Forward)] == [3]
    assert (member.writes.in_flight_bytes, cluster[leader].writes.in_flight_bytes) == (0, 0)
    assert member.writes.commands_forwarded == 3


def test_forwarded_write_is_never_sent_twice() -> None:
    """X5, rule 8: a forward that left is never sent again, whatever becomes of its stream; its outcome is unknown."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    name = cluster.follower(leader)
    cluster.eat = lambda m: isinstance(m, ForwardReply)
    cluster.submit(name, b"once")
    cluster.run(0.2)
    assert cluster.payloads() == [b"once"]
    cluster.split(name, "".join(n for n in "abc" if n != name))
    assert refused(cluster, b"once") == ("forward_broken", "unknown", 504)
    assert not cluster.rejections[b"once"].retryable
    cluster.heal()
    cluster.settle()
    assert sum(isinstance(m, Forward) for m in cluster.sent) == 1
    assert cluster.payloads() == [b"once"]
    assert cluster[name].writes.in_flight_bytes == 0


def test_forward_fails_immediately_as_unknown_if_the_return_stream_breaks() -> None:
    """Only the way back broke: no time-out is waited for, and the leader goes on being heard about."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    name = cluster.follower(leader)
    cluster.eat = lambda m: isinstance(m, ForwardReply)
    cluster.submit(name, b"once")
    cluster.run(0.2)
    cluster[name].writes.fail_forwarded(node_id(leader))
    cluster._turns()
    assert refused(cluster, b"once") == ("forward_broken", "unknown", 504)
    assert cluster[name].writes.in_flight_bytes == 0
    assert cluster[name].core.leader == node_id(leader)


def test_unsent_forward_is_retried_as_soon_as_the_leader_handshakes() -> None:
    """It was not sent for want of a stream; no tick is waited for once there may be one."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    member = cluster[cluster.follower(leader)]
    member.writes.submit(Command(b"x"), b"x", cluster.now)
    (forward,) = [m for m in member.iterate(cluster.now, lambda: 0).messages if isinstance(m, Forward)]
    member.not_sent(forward)
    assert not member.has_work()
    member.note_version(node_id(leader), MemberVersions())
    assert member.has_work()
    assert [m.commands for m in member.iterate(cluster.now, lambda: 0).messages if isinstance(m, Forward)] == [
        forward.commands
    ]


def test_leader_only_requests_are_forwarded_in_batches() -> None:
    """Single requests go at once. After a batch of several, the next waits until the pause is over or it is large."""
    cluster = ReplicaCluster("abc")
    member = cluster[cluster.follower(cluster.elect())]
    limits, now = member.limits, cluster.now

    def forwarded(asked: int, at: float) -> int:
        for _ in range(asked):
            member.writes.submit(Command(b"?"), b"x", at, grows=False, is_leader_request=True)
        return sum(
            len(message.commands) for message in member.iterate(at, lambda: 0).messages if isinstance(message, Forward)
        )

    assert [forwarded(count, now) for count in (1, 1, 2)] == [1, 1, 2]
    assert forwarded(2, now + 0.001) == 0
    assert not member.has_work(), "the loop would spin"
    assert member.deadline <= now + limits.leader_request_delay_seconds
    assert forwarded(1, now + limits.leader_request_delay_seconds) == 3
    assert (
        forwarded(limits.leader_request_batch, now + limits.leader_request_delay_seconds + 0.001)
        == limits.leader_request_batch
    )


def test_forward_without_a_reply_times_out_with_unknown_outcome() -> None:
    """F4: an answer that was swallowed has a deadline."""
    cluster = ReplicaCluster("abc")
    name = cluster.follower(cluster.elect())
    cluster.eat = lambda m: isinstance(m, Forward)
    cluster.submit(name, b"swallowed")
    cluster.run(UNDECIDED - 1.0)
    assert not cluster.rejections
    cluster.run(3.0)
    assert refused(cluster, b"swallowed") == ("timeout", "unknown", 504)
    assert cluster[name].writes.in_flight_bytes == 0


def test_forward_that_could_not_be_sent_is_requeued_in_order() -> None:
    """It never left, so trying again is no repetition. The queue keeps its order, and its size."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    name = cluster.follower(leader)
    member = cluster[name]
    cluster.reject = lambda m: isinstance(m, Forward)
    cluster.submit(name, b"1")
    size = member.writes.in_flight_bytes
    cluster.submit(name, b"2")
    assert member.writes.in_flight_bytes == 2 * size
    cluster.run(0.1)
    assert not cluster.rejections
    assert not cluster.results
    assert member.writes.commands_forwarded == 0
    cluster.reject = lambda m: False
    cluster.run(1.0)
    assert cluster.payloads() == [b"1", b"2"]
    assert set(cluster.results) == {b"1", b"2"}
    assert member.writes.in_flight_bytes == 0


def test_forward_that_can_never_be_sent_fails_as_not_applied() -> None:
    cluster = ReplicaCluster("abc")
    name = cluster.follower(cluster.elect())
    cluster.reject = lambda m: isinstance(m, Forward)
    cluster.submit(name, b"1")
    cluster.run(4.0)
    assert refused(cluster, b"1") == ("no_leader", "not_applied", 503)
    assert cluster[name].writes.in_flight_bytes == 0


def test_non_leader_rejects_a_forward_instead_of_forwarding_it_again() -> None:
    """Rule 8: who is asked to propose and does not lead refuses; it never forwards further."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    name = cluster.follower(leader)
    asker = next(n for n in "abc" if n not in (leader, name))
    cluster.sent.clear()
    forward = Forward(node_id(asker), node_id(name), 7, (ForwardedCommand(b"a"), ForwardedCommand(b"b")))
    cluster[name].receive(forward, cluster.now)
    cluster._turns()
    assert not [m for m in cluster.sent if isinstance(m, Forward)]
    (reply,) = [m for m in cluster.sent if isinstance(m, ForwardReply)]
    assert (reply.to, reply.request) == (node_id(asker), 7)
    assert [(r.code, r.outcome, r.retryable) for r in reply.results] == [("no_leader", "not_applied", True)] * 2
    assert cluster[name].writes.in_flight_bytes == 0


def test_forward_held_during_a_transfer_is_returned_and_sent_to_the_new_leader() -> None:
    """Rule 8: it came while that one led, and waited there for a hand-over of leadership. Each hop is the first."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    name = cluster.follower(leader)
    cluster.settle()
    cluster[leader].core.transfer(node_id(name), cluster.now)
    cluster.submit(leader, b"own")
    asker = next(n for n in "abc" if n not in (leader, name))
    cluster.submit(asker, b"theirs")
    assert cluster.until(lambda: cluster.leads(name), 3.0)
    cluster.run(1.0)
    assert cluster.results[b"own"].body == b"own"
    assert cluster.results[b"theirs"].body == b"theirs"
    hops = [(m.sender, m.to) for m in cluster.sent if isinstance(m, Forward)]
    ids = [node_id(one) for one in (asker, leader, name)]
    assert sorted(hops) == sorted([(ids[0], ids[1]), (ids[1], ids[2]), (ids[0], ids[2])])
    assert cluster[leader].writes.in_flight_bytes == cluster[asker].writes.in_flight_bytes == 0
    cluster.check_outcomes()


def test_forward_that_reaches_a_former_leader_is_retried_on_the_new_leader() -> None:
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    name = cluster.follower(leader)
    held: list[Forward] = []

    def hold(message: object) -> bool:
        if isinstance(message, Forward) and not held:
            held.append(message)
            return True
        return False

    cluster.eat = hold
    cluster.submit(name, b"late")
    other = next(n for n in "abc" if n not in (leader, name))
    cluster.run(0.2)
    cluster[leader].core.transfer(node_id(other), cluster.now)
    cluster._turns()
    cluster.until(lambda: cluster.leads(other))
    cluster[leader].receive(held[0], cluster.now)
    cluster._turns()
    cluster.run(0.5)
    assert cluster.results[b"late"].body == b"late"
    cluster.settle()
    cluster.check_outcomes()


def test_repeatedly_returned_forward_times_out_with_no_leader() -> None:
    """A member that takes a former leader for the leader asks it once a tick, and tells its client in the end."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    name = cluster.follower(leader)
    member, replies = cluster[name], 0
    cluster.eat = lambda m: isinstance(m, Forward)
    cluster.submit(name, b"x")
    before = cluster.now
    while b"x" not in cluster.rejections:
        asked = [m for m in cluster.sent if isinstance(m, Forward)]
        if len(asked) > replies:
            replies += 1
            back = to_wire(leader_changed())
            member.receive(ForwardReply(node_id(leader), node_id(name), asked[-1].request, (back,)), cluster.now)
        cluster.run(0.05)
        assert cluster.now < before + 2 * member.limits.leaderless_seconds
    assert refused(cluster, b"x") == ("no_leader", "not_applied", 503)
    assert 2 < replies < 50
    assert member.writes.in_flight_bytes == 0


def test_forward_reply_from_before_a_restart_is_ignored() -> None:
    """Rule 8: a member crashes with a forward out, comes back, forwards another write; the answer to the first must
    not be taken for the second's, which may be lost."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    name = cluster.follower(leader)
    replies: list[ForwardReply] = []

    def hold(message: object) -> bool:
        if isinstance(message, ForwardReply):
            replies.append(message)
        return isinstance(message, ForwardReply)

    cluster.eat = hold
    cluster.submit(name, b"first")
    cluster.run(0.2)
    cluster.kill(name)
    cluster.restart(name)
    cluster.until(lambda: cluster[name].core.leader == node_id(leader))
    cluster.eat = lambda m: isinstance(m, Forward)  # the second never arrives
    cluster.submit(name, b"second")
    (reply,) = replies
    cluster[name].receive(reply, cluster.now)
    cluster._turns()
    assert not cluster.results
    forwards = [m.request for m in cluster.sent if isinstance(m, Forward)]
    assert len(set(forwards)) == len(forwards) == 2
    # Nor one with the right number from a member that was not asked.
    other = next(n for n in "abc" if n not in (leader, name))
    forged = ForwardReply(node_id(other), node_id(name), forwards[1], (ForwardResult(0, 0, 9),))
    cluster[name].receive(forged, cluster.now)
    cluster._turns()
    assert not cluster.results


def test_commands_missing_from_a_forward_reply_fail_with_unknown_outcome() -> None:
    """F7: whatever a peer sends, every waiter is answered once, and nothing is claimed for the missing ones."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    name = cluster.follower(leader)
    cluster.eat = lambda m: isinstance(m, Forward)
    member = cluster[name]
    for payload in (b"1", b"2"):
        member.writes.submit(Command(payload), payload, cluster.now)
    cluster._turns()
    (forward,) = [m for m in cluster.sent if isinstance(m, Forward)]
    short = ForwardReply(node_id(leader), node_id(name), forward.request, (ForwardResult(0, 0, 5, b"1"),))
    member.receive(short, cluster.now)
    member.receive(short, cluster.now)  # and once more
    cluster._turns()
    assert cluster.results == {b"1": Result(0, 5, b"1")}
    assert refused(cluster, b"2") == ("forward_broken", "unknown", 504)
    assert member.writes.in_flight_bytes == 0


def test_write_that_a_stopping_leader_rejects_goes_to_the_next_leader() -> None:
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    name = cluster.follower(leader)
    cluster[leader].writes.draining = True
    cluster.submit(name, b"x")
    cluster.run(0.5)
    assert b"x" not in cluster.results
    cluster[leader].core.transfer(node_id(name), cluster.now)
    cluster.run(1.0)
    assert b"x" in cluster.results
    cluster.check_outcomes()


def test_write_that_a_stopping_leader_rejects_fails_without_a_next_leader() -> None:
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    cluster[leader].writes.draining = True
    cluster.submit(cluster.follower(leader), b"x")
    cluster.run(4.0)
    assert refused(cluster, b"x")[:2] == ("no_leader", "not_applied")


def test_writes_wait_during_a_leadership_transfer() -> None:
    """T1: nothing is proposed during a transfer, and nothing is refused for it: the new leader gets it."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    name = cluster.follower(leader)
    cluster[leader].core.transfer(node_id(name), cluster.now)
    assert cluster[leader].core.transferring
    cluster.submit(leader, b"x")
    assert cluster[leader].core.last_index == cluster[name].core.last_index
    cluster.run(1.0)
    assert cluster.leads(name)
    assert b"x" in cluster.results
    cluster.check_outcomes()


def test_transfer_blocks_then_times_out() -> None:
    """T1: a target that does not answer costs one election timeout; what waited then goes on here, or was refused."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    name = cluster.follower(leader)
    cluster.eat = lambda m: isinstance(m, TimeoutNow)
    cluster[leader].core.transfer(node_id(name), cluster.now)
    cluster.run(0.5)
    cluster.submit(leader, b"x")
    cluster.run(0.3)
    assert b"x" not in cluster.results
    cluster.run(1.0)
    assert cluster.leads(leader)
    assert b"x" in cluster.results


# -- bounds --------------------------------------------------------------------------------------------------------


def batches(cluster: ReplicaCluster) -> list[list[bytes]]:
    entries = [e for _, e in sorted(cluster.truth.items()) if e.kind == EntryKind.COMMANDS]
    return [[c.payload for c in decode_batch(e.data).commands] for e in entries]


def test_entry_batch_is_limited_to_512_commands() -> None:
    """Rule 32."""
    cluster = ReplicaCluster("a")
    cluster.elect()
    member = cluster["a"]
    for number in range(1100):
        member.writes.submit(Command(b"%04d" % number), b"%04d" % number, cluster.now)
    cluster._turns()
    cluster.run(0.5)
    assert [len(b) for b in batches(cluster)] == [512, 512, 76]
    assert [p for b in batches(cluster) for p in b] == [b"%04d" % n for n in range(1100)]


def test_entry_batch_is_limited_to_one_mebibyte() -> None:
    """Rule 32: one larger command goes alone."""
    cluster = ReplicaCluster("a")
    cluster.elect()
    member = cluster["a"]
    third = (1 << 20) // 3
    for payload in (b"a" * third, b"b" * third, b"c" * third, b"d", b"e" * (3 << 20), b"f"):
        member.writes.submit(Command(payload), payload, cluster.now)
    cluster._turns()
    cluster.run(0.5)
    assert ["".join(chr(p[0]) for p in b) for b in batches(cluster)] == ["abcd", "e", "f"]


def until_refused(cluster: ReplicaCluster, name: str, payload_bytes: int) -> tuple[int, RequestError]:
    """How many were taken before the first that was not."""
    for accepted in range(10_000):
        try:
            cluster.submit(name, b"%05d" % accepted + bytes(payload_bytes))
        except RequestError as rejection:
            return accepted, rejection
    raise AssertionError("nothing was ever refused")


def test_writes_over_the_in_flight_limit_are_rejected_with_429() -> None:
    """Rules 32 and 33: what is beyond the bound is refused at once, nothing of it is queued; answers make room."""
    cluster = ReplicaCluster("abc", limits=ReplicaLimits(in_flight_bytes=1 << 20))
    leader = cluster.elect()
    cluster.split(*"abc")
    accepted, rejection = until_refused(cluster, leader, 10_000)
    assert 90 < accepted < 110
    assert (rejection.code, to_problem(rejection).status, rejection.outcome) == ("overloaded", 429, "not_applied")
    assert rejection.retry_after_seconds > 0
    assert cluster[leader].writes.in_flight_bytes <= 1 << 20
    cluster.heal()
    cluster.run(40.0)
    assert len(cluster.results) + len(cluster.rejections) == accepted
    assert cluster[leader].writes.in_flight_bytes == 0
    cluster.submit(leader, b"room again")


def test_small_commands_cost_more_than_their_payload() -> None:
    """Rule 33: many tiny commands must not get around a bound in bytes."""
    cluster = ReplicaCluster("abc", limits=ReplicaLimits(in_flight_bytes=10_000))
    leader = cluster.elect()
    cluster.split(*"abc")
    accepted, _ = until_refused(cluster, leader, 0)
    assert accepted < 100


def test_uncommitted_bound_without_quorum() -> None:
    """L13: writes beyond the core's limit stay queued without being appended, and follow after the next commit."""
    cluster = ReplicaCluster("abc", options=Options(max_uncommitted_bytes=1000))
    leader = cluster.elect()
    cluster.split(*"abc")
    for number in range(5):
        cluster.submit(leader, b"%d" % number * 400)
        cluster.run(2 * cluster[leader].limits.batch_delay_seconds)  # an entry each
    assert (len(cluster[leader].writes.queue), cluster[leader].has_work()) == (3, False)
    cluster.heal()
    assert cluster.until(lambda: len(cluster.results) == 5)
    cluster.settle()
    cluster.check_outcomes()


def fill_leader(cluster: ReplicaCluster, leader: str) -> None:
    """Leaves room for only one forwarded write of 400 bytes at a leader whose limit is 1,000 bytes."""
    cluster[leader].writes.in_flight_bytes += 1400


def test_writes_that_a_full_leader_returns_are_forwarded_again_and_applied_once() -> None:
    cluster = ReplicaCluster("abc", limits=ReplicaLimits(in_flight_bytes=1000))
    leader = cluster.elect()
    fill_leader(cluster, leader)
    for name in "abc".replace(leader, ""):
        cluster.submit(name, name.encode() * 400)
    assert cluster.until(lambda: len(cluster.results) == 2, 2.0)
    assert cluster[leader].outputs.rejection_counts == {"overloaded": 1}
    cluster.settle()
    cluster.check_outcomes()


def test_a_write_that_a_full_leader_keeps_returning_is_rejected_as_overloaded() -> None:
    cluster = ReplicaCluster("abc", limits=ReplicaLimits(in_flight_bytes=1000))
    leader = cluster.elect()
    fill_leader(cluster, leader)
    cluster.submit(cluster.follower(leader), bytes(800))
    cluster.run(2.9)
    assert not cluster.rejections
    cluster.run(0.7)
    assert [(error.code, error.outcome) for error in cluster.rejections.values()] == [("overloaded", "not_applied")]
    cluster.check_outcomes()


def test_the_table_of_peers_is_bounded() -> None:
    """Rule 33: ids come and go with every incarnation."""
    cluster = ReplicaCluster("abc")
    member = cluster[cluster.elect()]
    for number in range(2000):
        member.note_version(f"x-{number:016x}", MemberVersions())
        member.receive(Report(f"x-{number:016x}", member.core.node_id, True), cluster.now)
    assert len(member.peer_versions) <= 256
    assert len(member.reports._peers_low_on_space) <= 256


# -- disk space ----------------------------------------------------------------------------------------------------


def test_enospc_is_not_permanent() -> None:
    """D13, rule 5: with a majority low on space what grows gets 507, deletes and reads go on, and all is well again
    when the reports say so."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    others = [n for n in "abc" if n != leader]
    cluster[others[0]].reports.low_on_space = True
    cluster.run(3.0)
    cluster.submit(leader, b"one is low")
    cluster.run(0.5)
    assert b"one is low" in cluster.results

    cluster[others[1]].reports.low_on_space = True
    cluster.run(3.0)
    assert cluster[leader].reports.cluster_low_on_space()
    cluster.submit(leader, b"put")
    cluster.submit(leader, b"delete", grows=False)
    cluster.submit(others[0], b"forwarded put")
    cluster.submit(others[0], b"forwarded delete", grows=False)
    cluster.read(leader, b"read")
    cluster.run(0.5)
    assert refused(cluster, b"put") == ("out_of_space", "not_applied", 507)
    assert refused(cluster, b"forwarded put") == ("out_of_space", "not_applied", 507)
    assert {b"delete", b"forwarded delete"} <= set(cluster.results)
    assert b"read" in cluster.readable

    cluster[others[1]].reports.low_on_space = False
    cluster.run(3.0)
    cluster.submit(leader, b"room")
    cluster.run(0.5)
    assert b"room" in cluster.results
    cluster.check_outcomes()


def test_puts_are_rejected_while_a_live_member_has_outgrown_its_map() -> None:
    """Rule 5: its machine has no addresses for a larger state, and an entry that others apply must be applied by it."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    small = next(n for n in "abc" if n != leader)
    cluster[small].reports.low_on_address_space = True
    cluster.run(3.0)
    assert not cluster[leader].reports.cluster_low_on_space()
    cluster.submit(leader, b"put")
    cluster.submit(leader, b"delete", grows=False)
    cluster.run(0.5)
    assert refused(cluster, b"put") == ("out_of_space", "not_applied", 507)
    assert b"delete" in cluster.results

    cluster.split("".join(n for n in "abc" if n != small), small)  # who takes no part holds nobody up
    cluster.run(REPORT_VALID_SECONDS + 3.0)
    cluster.submit(leader, b"without it")
    cluster.run(0.5)
    assert b"without it" in cluster.results
    cluster.check_outcomes()


def test_single_member_rejects_puts_when_its_own_disk_is_low() -> None:
    cluster = ReplicaCluster("a")
    cluster.elect()
    cluster["a"].reports.low_on_space = True
    cluster.submit("a", b"put")
    cluster.submit("a", b"delete", grows=False)
    cluster.run(0.5)
    assert refused(cluster, b"put")[0] == "out_of_space"
    assert b"delete" in cluster.results


def test_disk_hang_steps_down() -> None:
    """D12: a leader whose disk hangs gives up, the others go on; its waiters hear what became of their writes."""
    cluster = ReplicaCluster("abc")
    old = cluster.elect()
    for name in "abc":
        cluster[name].core.set_unheard(())
    cluster.site(old).disk_hangs = True
    cluster.submit(old, b"during")
    rest = "".join(n for n in "abc" if n != old)
    assert cluster.until(lambda: not cluster.leads(old), 3.0)
    new = cluster.elect(rest)
    cluster.submit(new, b"after")
    cluster.run(0.5)
    assert b"after" in cluster.results
    assert b"during" in cluster.results  # it was on a majority of disks
    cluster.heal()
    cluster.settle()
    cluster.check_outcomes()


# -- the latch and the version -------------------------------------------------------------------------------------


def test_no_write_before_the_cluster_has_its_voters() -> None:
    """The min_voters latch: an acknowledged write on one disk would be lost with it."""
    cluster = ReplicaCluster("a", "bc", min_voters=3)
    leader = cluster.elect("a")
    cluster.submit(leader, b"early")
    cluster.submit(leader, b"early delete", grows=False)
    cluster.run(0.5)
    assert refused(cluster, b"early") == ("awaiting_members", "not_applied", 503)
    assert refused(cluster, b"early delete")[0] == "awaiting_members"
    cluster.until(lambda: cluster["a"].core.is_caught_up(node_id("c")))
    core = cluster["a"].core
    known = {m.id: m for m in (*core.placed.configuration.voters, *core.placed.configuration.learners)}
    core.change_configuration(list(known.values()), [], core.placed.id, cluster.now)
    cluster._turns()
    assert cluster.until(lambda: not core.committed_placed.configuration.outgoing and core.placed.index > 1, 10.0)
    cluster.run(0.5)
    assert core.committed_placed.configuration.min_voters == 0
    cluster.submit(cluster.elect(), b"now")
    cluster.run(1.0)
    assert b"now" in cluster.results


# -- hanging, spinning ---------------------------------------------------------------------------------------------


def test_has_work_is_false_while_requests_wait_for_a_leader() -> None:
    """`has_work` would wake the loop again and again: the driver of these tests fails on a member that spins."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    cluster.split(*"abc")
    cluster.until(lambda: not cluster.leads(leader))
    cluster.submit(leader, b"x")
    cluster.read(leader, b"r")
    assert not cluster[leader].has_work()
    assert cluster[leader].deadline - cluster.now <= 0.3  # but it is looked after soon


def test_single_node_ack_after_fsync() -> None:
    """C3: nobody hears of a write that is not on the disk, with one voter too."""
    cluster = ReplicaCluster("a")
    cluster.elect()
    cluster.site("a").disk_hangs = True
    cluster.submit("a", b"x")
    cluster.run(0.5)
    assert not cluster.results
    cluster.heal()
    cluster.run(0.5)
    assert b"x" in cluster.results


def test_no_response_before_persist() -> None:
    """D2: a follower's acknowledgement leaves with its frame on the disk, not before."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    others = [n for n in "abc" if n != leader]
    cluster.run(0.5)
    for name in others:
        cluster.site(name).disk_hangs = True
    cluster.submit(leader, b"x")
    index = cluster[leader].core.last_index
    cluster.run(0.5)
    assert not [m for m in cluster.sent if isinstance(m, AppendReply) and m.accepted and m.index >= index]
    assert not cluster.results
    cluster.heal()
    cluster.run(0.5)
    assert b"x" in cluster.results


def test_first_batch_of_a_burst_is_proposed_early() -> None:
    """With nothing under way a small batch goes first; with one under way the rest gathers (rule 32)."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    member = cluster[leader]
    for n in range(15):
        member.writes.submit(Command(b"%d" % n), n, cluster.now)
        assert not member.writes.has_first_batch
    member.writes.submit(Command(b"15"), 15, cluster.now)
    assert member.writes.has_first_batch
    member.iterate(cluster.now, lambda: 0)
    for n in range(40):
        member.writes.submit(Command(b"more"), n, cluster.now)
        assert not member.writes.has_first_batch


def test_commands_are_batched_while_an_entry_is_in_flight() -> None:
    """They go when that entry is applied, when enough have come, or when their patience is over, never later."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    member, core = cluster[leader], cluster[leader].core
    cluster.run(0.1)
    last = core.last_index

    def send(count: int, seconds: float = 0.0) -> int:
        """`count` more commands and, `seconds` later, a turn; how many entries were proposed since the election."""
        for _ in range(count):
            member.writes.submit(Command(b"x"), None, cluster.now)
        member.iterate(cluster.now + seconds, lambda: 0)
        return core.last_index - last

    gather = member.limits.batch_delay_seconds
    assert send(1) == 1  # nothing was under way
    assert send(2) == 1  # gathers behind it
    assert not member.has_work()
    assert member.deadline == cluster.now + gather  # the driver must come back
    assert send(0, gather) == 2  # patience is over
    assert send(member.limits.small_batch_commands - 1) == 2
    assert send(1) == 3  # enough have come


def test_pending_batch_is_proposed_when_the_previous_entry_is_applied() -> None:
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    member = cluster[leader]
    cluster.run(0.1)
    last = member.core.last_index
    cluster.submit(leader, b"first")
    member.writes.submit(Command(b"second"), None, cluster.now)
    started_at = cluster.now
    while member.core.last_index < last + 2:
        cluster.run(0.0002)
    assert cluster.now - started_at < member.limits.batch_delay_seconds + 0.001


def test_leader_only_request_waits_for_a_read_round() -> None:
    """Rule 29: a leader that was deposed without knowing it must not answer."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    cluster.run(0.2)

    def asked(waiter: str) -> int:
        cluster[leader].writes.submit(Command(b"?"), waiter, cluster.now, is_leader_request=True)
        cluster.run(0.3)
        return sum(isinstance(one, PendingLeaderRequest) for one in cluster.readable)

    assert asked("in health") == 1
    assert cluster[leader].core.last_index == cluster[leader].core.commit_index, "it stands in no log"
    cluster.split(leader, "abc".replace(leader, ""))
    assert asked("cut off") == 1


def test_leader_only_request_is_forwarded_and_its_result_returned() -> None:
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    follower = cluster.follower(leader)
    cluster[follower].writes.submit(Command(b"?"), b"w", cluster.now, is_leader_request=True)
    cluster.run(0.5)
    (question,) = [one for one in cluster.readable if isinstance(one, PendingLeaderRequest)]
    ((waiter, *_),) = unpack(question.request)
    cluster[leader].outputs.resolve(waiter, Result(0, 0, b"!"))
    cluster.run(0.5)
    assert cluster.results[b"w"] == Result(0, 0, b"!")


def test_leader_reports_unreachable_members_and_commit_wait_time() -> None:
    """Alerts hang on it: a member that is gone cannot say so, and an outage cannot be told by who causes it."""
    cluster = ReplicaCluster("abc")
    leader = cluster.elect()
    cluster.run(1.0)
    core, writes = cluster[leader].core, cluster[leader].writes
    assert (set(core.contacts().values()), core.failure_tolerance) == ({True}, 1)
    first, second = (n for n in "abc" if n != leader)
    cluster.kill(first)
    cluster.run(3.0)
    assert core.contacts() == {node_id(first): False, node_id(second): True}
    assert core.failure_tolerance == 0

    cluster.site(second).disk_hangs = True  # it answers heartbeats, and acknowledges nothing
    cluster.submit(leader, b"x")
    cluster.run(5.0)
    assert 4.9 < writes.commit_wait_seconds(cluster.now) < 5.1
    cluster.heal()
    cluster.run(3.0)
    assert (cluster[leader].writes.commit_wait_seconds(cluster.now), core.failure_tolerance) == (0, 1)
