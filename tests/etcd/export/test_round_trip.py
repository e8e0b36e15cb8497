"""Data that moves from etcd to a running Oarlock member and back to etcd gives the same responses as before."""

import asyncio
import contextlib
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from tests.etcd import real_etcd
from tests.etcd.differential.random_requests import RandomRequests
from tests.etcd.export.restored_etcd import ALL_KEYS, check_maintenance, etcdctl, events_until_next_write, restored, run
from tests.integration.support.commands import Shell
from tests.support.etcd_client import EtcdClient
from tests.support.process_cluster import OPEN_BOOTSTRAP, ProcessCluster

pytestmark = pytest.mark.long


STEPS = 300


def write_history(etcd: EtcdClient, seed: int) -> int:
    """Returns the compaction revision."""
    generate = RandomRequests(random.Random(seed))
    for lease in (1, 2, 3, -5):
        etcd.call("LeaseGrant", ID=lease, TTL=3600 + lease)
        etcd.call("Put", key=b"leased/%d" % lease, lease=lease)
    requests = {"Put": generate.put, "Txn": generate.txn, "DeleteRange": generate.delete_range}
    for step, method in enumerate(generate.rng.choices(list(requests), (5, 4, 1), k=STEPS)):
        with contextlib.suppress(grpc.RpcError):  # Some of the random requests are invalid.
            etcd.call(method, requests[method]())
        if step == STEPS // 3:
            etcd.call("Put", key=b"deleted at the compaction revision")
            compacted = etcd.call("DeleteRange", key=b"deleted at the compaction revision").header.revision
            etcd.call("Compact", revision=compacted, physical=True)
    etcd.call("Put", key=b"leased/last", lease=-5)
    return compacted


def responses(etcd: EtcdClient, compacted: int) -> dict[str, Any]:
    """Reads everything, and then writes one key."""
    current = etcd.call("Status").header.revision
    leases = [etcd.call("LeaseTimeToLive", ID=lease.ID, keys=True) for lease in etcd.call("LeaseLeases").leases]
    return {
        "keys": [list(etcd.call("Range", **ALL_KEYS, revision=at).kvs) for at in range(compacted, current + 1)],
        "compacted": etcd.start("Range", **ALL_KEYS, revision=compacted - 1).exception().details(),
        "leases": {lease.ID: (lease.grantedTTL, sorted(lease.keys)) for lease in leases},
        "events": events_until_next_write(etcd, compacted),
    }


@contextlib.contextmanager
def oarlock_from(file: Path, directory: Path) -> Iterator[str]:
    """Yields the client URL of a member that was bootstrapped from an etcd snapshot."""
    with asyncio.Runner() as runner:
        cluster = ProcessCluster(directory)
        try:
            member = cluster.add("a")
            runner.run(cluster.answering("a"))
            Shell.of(cluster).output(*OPEN_BOOTSTRAP, "--from", file, "--keep-revision")
            runner.run(cluster.ready("a"))
            yield member.client_url
            assert cluster.complaints() == []
        finally:
            runner.run(cluster.close())


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 6))])
def test_etcd_gives_the_same_responses_after_a_round_trip(seed: int, tmp_path: Path) -> None:
    first, second = tmp_path / "from-etcd.db", tmp_path / "from-oarlock.db"
    with real_etcd.running(tmp_path / "original") as server, EtcdClient(server.url) as original:
        compacted = write_history(original, seed)
        run(etcdctl("3.7"), f"--endpoints={server.url}", "snapshot", "save", first)
        expected = responses(original, compacted)
    assert len(expected["keys"]) > STEPS // 10
    with oarlock_from(first, tmp_path) as url:
        run(etcdctl("3.7"), f"--endpoints={url}", "snapshot", "save", second)
    with restored("3.7", second, tmp_path / "restored") as etcd:
        assert responses(etcd, compacted) == expected
        check_maintenance(etcd)
