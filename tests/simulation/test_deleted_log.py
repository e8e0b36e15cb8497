"""All members lose their log files at once. See safety rule 51 (damage never spreads)."""

from tests.simulation.scripted import running_cluster

from oarlock.kv import encode_put
from oarlock.runtime.node import Node


async def put(node: Node) -> None:
    for number in range(30):
        await node.propose(encode_put(b"%d" % number, bytes(4000)))


def test_cluster_recovers_from_deleted_logs_and_then_survives_a_power_loss() -> None:
    with running_cluster(3, 3, snapshot_entries=10_000, snapshot_wal_bytes=1 << 30, segment_bytes=1 << 15) as cluster:
        members = cluster.members
        cluster.on(cluster.leader, put)
        for directory in (member.node.directory for member in members):
            for name in directory.files.listdir(directory.wal):
                directory.files.unlink(directory.wal / name)
        cluster.until(lambda: not any(member.node.status().storage.healthy for member in members))
        cluster.on(cluster.leader, put)
        cluster.until(lambda: all(member.node.status().storage.healthy for member in members))
        revision = cluster.leader.state.revision
        for member in members:
            member.kill(power=True)
            member.start()
        cluster.until(lambda: all(one.state and one.node.ready and one.state.revision == revision for one in members))
