"""The metrics reference lists exactly the metrics that a member, the operator and the archiver export."""

import dataclasses
import datetime
import sys
import time
from pathlib import Path

from prometheus_client.core import Metric
from tests.support.in_process_member import running_member
from tests.support.tls_files import read_credentials
from tools.generators.metrics import declared_metrics

from oarlock import Machine, command
from oarlock.api.http.recording import RequestRecorder
from oarlock.api.metrics.etcd import ETCD_METRICS
from oarlock.api.metrics.prometheus import Exposition
from oarlock.archive.status_server import StatusApp
from oarlock.archive.writing.state import ArchiverState
from oarlock.cli.dev.ca import DevCa
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.typed import TypedMachine
from oarlock_operator.metrics import Metrics


class Empty(Machine):
    @command
    def add(self) -> None: ...


async def member_families(directory: Path) -> list[Metric]:
    """Scrapes a member that exports all optional metrics."""
    async with running_member(directory / "data", machine=TypedMachine(Empty)) as member:
        node, counts = member.node, member.counts
        node.settings = dataclasses.replace(node.settings, etcd_metrics=True)
        files = DevCa(directory, datetime.datetime.now(datetime.UTC)).issue("m1", ["127.0.0.1"])
        node.credentials = read_credentials(files)
        counts.add("other", 404, 0.1)
        recorder = RequestRecorder(node, counts.rpcs, counts.rpc_seconds, errors={4}, canceled=1)
        recorder.finish(RequestUsage(), "/etcdserverpb.KV/Range", 4, time.perf_counter())
        counts.port("client")["malformed"] = 1
        node.transport.counters.dropped["window"] += 1
        return list(Exposition(node, counts)._registry.collect())


def operator_families() -> list[Metric]:
    metrics = Metrics()
    metrics.initialize_cluster("default", "demo")
    metrics.seen.labels("default", "demo").set(0)
    metrics.set_available("default", "demo", True)
    metrics.set_backup_times("default", {("demo", "daily"): (0.0, 0.0)})
    return list(metrics.registry.collect())


async def all_families(directory: Path) -> list[Metric]:
    return [*await member_families(directory), *operator_families(), *StatusApp(ArchiverState()).collect()]


async def test_the_manual_describes_exactly_the_exported_metrics(tmp_path: Path) -> None:
    families = await all_families(tmp_path)
    described = [*ETCD_METRICS, *(metric for _, metric in declared_metrics())]
    if sys.platform != "linux":
        described = [metric for metric in described if not metric.name.startswith("process_")]
    exported = [(f"{one.name}_total" if one.type == "counter" else one.name, one.type) for one in families]
    assert len({family.name for family in families}) == len(families)
    assert sorted(exported) == sorted((metric.name, metric.type) for metric in described)
