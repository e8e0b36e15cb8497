"""Every released metric keeps its name, type, labels and buckets, because dashboards and alerts depend on them.

To add the metrics of a new release to released_metrics.txt, run `python -m tests.unit.api.test_released_metrics`.
"""

from __future__ import annotations

import asyncio
import dataclasses
import datetime
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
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

RELEASED = Path(__file__).with_name("released_metrics.txt")
VARYING_LABELS = ("node_id", "version", "started", "raft_cluster_id")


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


def describe(families: Iterable[Metric]) -> Iterator[str]:
    """Yields a line for each metric: its name, its type, and each label with its values. `le` has the buckets."""
    for family in families:
        labels: dict[str, list[str]] = {label: [] for label in getattr(family, "_labelnames", ())}
        for sample in family.samples:
            for label, value in sample.labels.items():
                if label not in VARYING_LABELS and value not in labels.setdefault(label, []):
                    labels[label].append(value)
        name = f"{family.name}_total" if family.type == "counter" else family.name
        yield "; ".join([name, family.type, *(f"{label}={','.join(values)}" for label, values in labels.items())])


def facts(lines: Iterable[str]) -> Iterator[tuple[str, ...]]:
    """Splits the lines so that a new metric or label value adds facts, and any other change removes a fact."""
    for line in lines:
        name, kind, *rest = line.split("; ")
        labels = dict(label.split("=") for label in rest)
        yield name, kind, *sorted(labels)
        yield from ((name, label, value) for label, values in labels.items() for value in values.split(",") if value)


async def test_every_released_name_type_label_and_bucket_is_exported(tmp_path: Path) -> None:
    released = RELEASED.read_text().splitlines()
    if sys.platform != "linux":  # The process metrics are read from /proc.
        released = [line for line in released if not line.startswith("process_")]
    families = await all_families(tmp_path)
    assert len({family.name for family in families}) == len(families)
    assert sorted(set(facts(released)) - set(facts(describe(families)))) == []


async def test_the_manual_describes_exactly_the_exported_metrics(tmp_path: Path) -> None:
    families = await all_families(tmp_path)
    described = [*ETCD_METRICS, *(metric for _, metric in declared_metrics())]
    if sys.platform != "linux":
        described = [metric for metric in described if not metric.name.startswith("process_")]
    exported = sorted(line.split("; ")[:2] for line in describe(families))
    assert exported == sorted([metric.name, metric.type] for metric in described)


def record() -> None:
    """Adds the current metrics. A released line is replaced only if all its facts still hold."""
    with tempfile.TemporaryDirectory() as directory:
        lines = list(describe(asyncio.run(all_families(Path(directory)))))
    current = set(facts(lines))
    lines += [line for line in RELEASED.read_text().splitlines() if not current.issuperset(facts([line]))]
    RELEASED.write_text("".join(f"{line}\n" for line in sorted(lines)))


if __name__ == "__main__":
    record()
