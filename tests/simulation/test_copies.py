"""Copied directories and duplicate processes in virtual time (rules 38 and 39)."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from tests.simulation.infrastructure.process import Process
from tests.simulation.infrastructure.scheduler import Violated
from tests.simulation.scenario import run_scenario
from tests.simulation.scenarios.copies import ORIGINAL, STAGING, Copies, amend_identity, copy_of, identity_on
from tests.simulation.scripted import ScriptedCluster, running_cluster

from oarlock.kv.commands import encode_put
from oarlock.runtime.errors import RequestError
from oarlock.runtime.lifecycle.opening import Opener
from oarlock.runtime.status import NodeStatus
from oarlock.storage.identity import FreezeRecord
from oarlock.storage.segment import SEGMENT_HEADER_BYTES, list_segments, segment_path

EVENTS = 10_000


@pytest.mark.ci_cases("0")
@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, 12, 4))
def test_a_copy_never_affects_its_original(first: int) -> None:
    reached: Counter[str] = Counter()
    for seed in range(first, first + 4):
        reached += run_scenario(seed, EVENTS, kind=Copies).world.reached
    assert reached["copies: a copy was held"]
    assert reached["copies: a duplicate was reported"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("check", "result", "finding"),
    [
        ("oarlock.runtime.lifecycle.copy_detection.check_before_opening", None, "runs on a copied directory"),
        ("oarlock.peers.handshake.scopes_differ", False, "has accepted a copy"),
    ],
)
def test_oracle_detects_injected_violations(
    monkeypatch: pytest.MonkeyPatch, check: str, result: object, finding: str
) -> None:
    async def nothing(*_: object) -> object:
        return result

    monkeypatch.setattr(check, nothing if result is None else lambda *_: result)
    monkeypatch.setattr(Opener, "_bind_scope", nothing if result is None else Opener._bind_scope)
    monkeypatch.setattr("oarlock.peers.transport.Transport.runs_at", nothing)
    with pytest.raises(Violated, match=finding):
        [run_scenario(seed, EVENTS, kind=Copies) for seed in range(20)]


def status(member: Process) -> NodeStatus:
    assert member.node is not None
    return member.node.status()


def start(cluster: ScriptedCluster, member: Process) -> NodeStatus:
    member.start()
    cluster.until(lambda: member.node is not None and status(member).state != "Replaying")
    return status(member)


@contextmanager
def scoped_cluster(scope: str = ORIGINAL) -> Iterator[ScriptedCluster]:
    """A cluster that has the key `before`. The teardown also kills its copies."""
    with running_cluster(1) as cluster:
        for member in cluster.members if scope else ():
            member.kill()
            member.scope = scope
            start(cluster, member)
        cluster.sleep(3)
        assert cluster.call(cluster.leader, "PUT", "/v1/kv/before", b"1").status == 201
        cluster.sleep(1)
        try:
            yield cluster
        finally:
            for process in cluster.network.processes.values():
                if process.up and process not in cluster.members:
                    process.kill()


def urls_in(found: NodeStatus) -> set[str]:
    assert found.placed is not None
    return {url for member in found.placed.configuration.voters for url in (member.peer_url, member.client_url)}


@pytest.mark.parametrize("released", [False, True], ids=["bound", "written by a release"])
def test_a_copy_is_thawed_recovered_and_reset(released: bool) -> None:
    with scoped_cluster() as cluster:
        first, second = (copy_of(member, f"copy-{member.name}", STAGING) for member in cluster.members[:2])
        original = status(cluster.members[0])
        origin = "m0:2380" if released else ORIGINAL
        for made in (first, second) if released else ():
            amend_identity(made.disk, scope=None)
        before = identity_on(first.disk)
        found = start(cluster, first)
        assert (found.state, found.copied_from, found.ready, found.pod_uid) == ("Copied", origin, False, "pod-0")
        assert (found.last_index, found.node_id, identity_on(first.disk)) == (
            *(original.last_index, original.node_id, before),
        )
        assert not urls_in(found) & urls_in(original)
        with pytest.raises(RequestError, match="is a copy"):
            cluster.on(first, lambda node: node.reset("r", node.node_id))

        lost = original.cluster_id or ""
        frozen = cluster.on(first, lambda node: node.freeze("r", lost))
        assert (status(first).state, status(first).copied_from) == ("Frozen", origin)
        assert not {m.peer_url for m in frozen.log_summary.configurations[-1].configuration.voters} & urls_in(original)
        cluster.on(first, lambda node: node.unfreeze("r"))
        cluster.until(lambda: status(first).state == "Copied")

        cluster.on(first, lambda node: node.freeze("r", lost))
        cluster.on(first, lambda node: node.freeze("r", lost, node.node_id))
        done = cluster.on(first, lambda node: node.recover_cluster("r", "c", 1))
        assert getattr(identity_on(first.disk), "scope", None) == STAGING
        cluster.until(lambda: status(first).ready)
        assert (status(first).copied_from, done.cluster_id != lost) == (None, True)
        assert cluster.call(first, "GET", "/v1/kv/before").status == 200
        assert cluster.on(first, lambda node: node.propose(encode_put(b"after", b"1"))).revision > 2**31

        start(cluster, second)
        cluster.on(second, lambda node: node.freeze("r", lost))
        cluster.on(second, lambda node: node.reset("r", node.node_id, done.cluster_id))
        cluster.until(lambda: status(second).state == "Idle")
        assert (status(second).copied_from, getattr(identity_on(second.disk), "scope", "")) == (None, None)
        for member in cluster.members:
            assert member.node is not None
            assert not +member.node.transport.counters.rejected - Counter(not_ready=1000), "no copy has dialed it"


@pytest.mark.parametrize("damage", ["log", "diverged", "frozen"])
def test_a_damaged_or_frozen_directory_of_a_release_is_known_as_a_copy(damage: str) -> None:
    with scoped_cluster("") as cluster:
        cluster.on(cluster.members[0], lambda node: node.take_snapshot())
        made = copy_of(cluster.members[0], "copy", STAGING)
        if damage == "log":
            wal = made.disk.root / "wal"
            made.disk.flip(segment_path(wal, list_segments(wal, made.disk)[0]), SEGMENT_HEADER_BYTES // 4, 0)
        else:
            amend_identity(made.disk, **{damage: FreezeRecord("r") if damage == "frozen" else "its state differs"})
        start(cluster, made)
        cluster.sleep(1)
        found = status(made)
        assert (found.state, found.copied_from) == ("Frozen" if damage == "frozen" else "Corrupt", "m0:2380")


def test_a_copy_does_not_report_the_original_as_a_duplicate() -> None:
    with scoped_cluster() as cluster:
        member = cluster.followers[0]
        member.kill()
        member.scope = STAGING
        start(cluster, member)
        cluster.until(lambda: member.node and member.node.transport.counters.rejected["wrong_scope"])
        assert (status(member).state, status(member).duplicates) == ("Copied", ())


def test_member_directory_is_bound_to_its_scope_when_it_joins() -> None:
    with scoped_cluster() as cluster:
        newcomer = cluster.followers[0]
        newcomer.kill()
        newcomer.swap_disk(None)
        start(cluster, newcomer)
        cluster.assemble()
        cluster.until(lambda: status(newcomer).cluster_id or cluster._admin.round(), 120)
        assert getattr(identity_on(newcomer.disk), "scope", None) == ORIGINAL


def test_duplicate_without_a_scope_finds_its_original_and_does_not_participate() -> None:
    with scoped_cluster("") as cluster:
        original = cluster.followers[0]
        made = copy_of(original, "copy", "")
        found = start(cluster, made)
        assert (found.state, found.copied_from) == ("Copied", f"{original.name}:2380")
        assert status(original).duplicates == (found.node_id,)
        original.kill()
        cluster.sleep(5)
        assert status(made).state == "Copied"


def test_member_restarted_after_a_power_loss_rejoins_quickly_as_a_non_duplicate() -> None:
    """No connection is reset, and the member is back before its peers have noticed the silence."""
    with scoped_cluster() as cluster:
        member = cluster.followers[0]
        for connection in cluster.network.connections:
            if member.name in (connection.opener, connection.server):
                connection.forth.swallows = connection.back.swallows = True
        member.kill(power=True)
        started_at = cluster.now
        start(cluster, member)
        assert member.node is not None
        node_id, peers = member.node.node_id, [one.node for one in cluster.members if one is not member and one.node]
        cluster.sleep(0.9)
        assert all(peer.transport.counters.rejected["duplicate"] for peer in peers), "the old streams look alive"
        cluster.until(lambda: all(peer.transport.connected(node_id) for peer in peers))
        assert cluster.now - started_at < 1.5
        cluster.sleep(5)
        assert [status(one).duplicates for one in cluster.members] == [(), (), ()]
