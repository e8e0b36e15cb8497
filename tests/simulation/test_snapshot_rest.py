"""A member rests after a snapshot. See safety rules 20 (snapshot scheduling) and 46 (checkpoints)."""

import asyncio
import random
from collections.abc import Iterator
from typing import Any

import pytest
from tests.simulation.infrastructure import process
from tests.simulation.scripted import ScriptedCluster, running_cluster

from oarlock.kv import encode_put
from oarlock.kv.commands import PutKey, Txn, encode
from oarlock.runtime.driver import Driver
from oarlock.runtime.host.verifier import verify_in_thread
from oarlock.runtime.node import Node

VERIFY_SECONDS = 1.0
REST_SECONDS = 19 * VERIFY_SECONDS
BUSY_SECONDS = 3.3  # Puts that are spread over this time do not share a transaction, so they make the member busy.
THRESHOLD_BYTES = 512 << 10
SETTINGS = {
    "snapshot_wal_bytes": None,
    "snapshot_log_bytes": THRESHOLD_BYTES,
    "snapshot_entries": 10_000,
    "keep_revisions": None,  # A state that shrinks gets a snapshot without a delay.
    "busy_bytes": 128 << 10,
    "checkpoint_seconds": 1.0,
}


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[ScriptedCluster]:
    """A single voter that has just taken its first scheduled snapshot."""

    async def verify_slowly(*arguments: Any) -> Any:
        await asyncio.sleep(VERIFY_SECONDS)
        return await verify_in_thread(*arguments)

    monkeypatch.setattr(process, "verify_in_thread", verify_slowly)
    with running_cluster(1, 1, **SETTINGS) as cluster:
        write(cluster, 1.1)
        cluster.until(lambda: taken(cluster) == 1, 3)
        yield cluster


def driver(cluster: ScriptedCluster) -> Driver:
    return cluster.members[0].node.active_driver()


def taken(cluster: ScriptedCluster) -> int:
    return driver(cluster).context.metrics.snapshots_taken


def write(cluster: ScriptedCluster, thresholds: float, seconds: float = 0.0) -> None:
    """Writes this multiple of the log's threshold in 30 puts, which are spread over `seconds`."""

    async def put(node: Node) -> None:
        for number in range(30):
            value = random.Random(number).randbytes(int(thresholds * THRESHOLD_BYTES / 30))
            await node.propose(encode_put(b"key", value))
            await asyncio.sleep(seconds / 30)

    cluster.on(cluster.leader, put)


def test_snapshot_waits_for_the_rest_and_checkpoints_bound_the_replay(cluster: ScriptedCluster) -> None:
    rest_ends_at, checkpoints = cluster.now + REST_SECONDS, driver(cluster).state.checkpoints
    write(cluster, 0.01, seconds=BUSY_SECONDS)
    assert checkpoints.is_suspended
    write(cluster, 1.1)
    overdue_index = driver(cluster).core.applied_index
    write(cluster, 0.01, seconds=BUSY_SECONDS)
    assert not checkpoints.is_suspended
    assert checkpoints.durable.index > overdue_index

    cluster.sleep(rest_ends_at - cluster.now)
    assert taken(cluster) == 1
    cluster.until(lambda: taken(cluster) == 2, REST_SECONDS)
    write(cluster, 0.01, seconds=BUSY_SECONDS)
    assert checkpoints.is_suspended


def test_long_log_ends_the_rest(cluster: ScriptedCluster) -> None:
    write(cluster, 3)
    cluster.sleep(3)
    assert taken(cluster) == 1
    write(cluster, 1.1)
    cluster.until(lambda: taken(cluster) == 2, 3)


def test_requested_snapshot_is_not_delayed_and_compression_waits_for_the_rest(cluster: ScriptedCluster) -> None:
    write(cluster, 1.1)
    cluster.sleep(2)
    snapshots, requested_at = driver(cluster).data.snapshots, cluster.now
    meta = cluster.on(cluster.leader, lambda node: node.take_snapshot())
    assert meta.index == driver(cluster).core.applied_index
    assert cluster.now < requested_at + 2 * VERIFY_SECONDS
    cluster.sleep(REST_SECONDS)
    assert not snapshots.compressor.saved_bytes
    cluster.until(lambda: snapshots.compressor.saved_bytes, REST_SECONDS)


def test_single_voter_rebuilds_a_lost_state_while_a_snapshot_is_delayed(cluster: ScriptedCluster) -> None:
    member = cluster.leader
    write(cluster, 3)
    cluster.sleep(3)
    assert taken(cluster) == 1
    revision, path = member.state.revision, member.state.path
    member.kill(power=True)
    path.unlink()
    member.start()
    cluster.until(lambda: member.state and member.node.ready and member.state.revision == revision)


def write_transactions(cluster: ScriptedCluster, transactions: int, keys: int) -> None:
    payload = encode(Txn((), tuple(PutKey(b"%d" % key, b"") for key in range(keys)), ()))

    async def put(node: Node) -> None:
        await asyncio.gather(*(node.propose(payload) for _ in range(transactions)))

    cluster.on(cluster.leader, put)


@pytest.mark.parametrize(
    ("transactions", "keys", "threshold", "snapshots"),
    [(300, 1, None, 1), (400, 1, 1 << 30, 0), (4, 100, None, 0)],
    ids=["commands", "configured threshold", "bulk"],
)
def test_keys_of_a_short_log_bound_the_replay(
    transactions: int, keys: int, threshold: int | None, snapshots: int
) -> None:
    with running_cluster(1, 1, **SETTINGS | {"replay_operations": 300, "snapshot_wal_bytes": threshold}) as cluster:
        checkpoints = driver(cluster).state.checkpoints
        write(cluster, 0.5, seconds=BUSY_SECONDS)
        assert (checkpoints.is_suspended, taken(cluster)) == (True, 0)
        write_transactions(cluster, transactions, keys)
        index = driver(cluster).core.applied_index
        write(cluster, 0.01, seconds=BUSY_SECONDS)
        assert (checkpoints.is_suspended, taken(cluster)) == (bool(snapshots), snapshots)
        assert (checkpoints.durable or driver(cluster).data.snapshots.newest).index >= index


def test_member_with_checkpoints_takes_no_snapshot_for_its_keys() -> None:
    with running_cluster(1, 1, **SETTINGS | {"replay_operations": 300, "busy_bytes": 1 << 30}) as cluster:
        write_transactions(cluster, 400, 1)
        cluster.sleep(3)
        assert taken(cluster) == 0


@pytest.mark.parametrize(
    ("transactions", "keys", "can_suspend", "is_early"),
    [(12, 100, False, True), (1200, 1, False, False), (12, 100, True, False)],
    ids=["bulk", "single keys", "small store"],
)
def test_bulk_keys_get_an_early_checkpoint(transactions: int, keys: int, can_suspend: bool, is_early: bool) -> None:
    settings = {"checkpoint_bytes": 4 << 20, "busy_bytes": 3 << 20, "checkpoint_seconds": 600.0}
    settings |= {"snapshot_wal_bytes": 1 << 30, "replay_operations": 10_000 if can_suspend else 1}
    with running_cluster(1, 1, **SETTINGS | settings) as cluster:
        checkpoints = driver(cluster).state.checkpoints
        before = checkpoints.durable
        write_transactions(cluster, transactions, keys)
        cluster.sleep(2)
        assert (checkpoints.durable != before) is is_early
