"""Writes synthetic histories of clusters into the database of a real Prometheus.

The database has no staleness markers, so a stopped process remains visible for five minutes. That is the worst case for
a query, and it occurs in practice when Prometheus restarts.
"""

import pathlib
import subprocess
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

START = 1_700_006_400  # The Unix time of minute 0. Prometheus's blocks of two hours also start at this time.
BEGIN, END = 10, 40  # The minutes at which the dashboard's time range starts and ends.

Values = float | Mapping[int, float | None]
"""A constant, or the value from each minute on. None means that the series is absent."""


def value_at(values: Values, minute: float) -> float | None:
    if not isinstance(values, Mapping):
        return values
    return next((values[since] for since in sorted(values, reverse=True) if since <= minute), None)


@dataclass(frozen=True)
class Process:
    """A process that is scraped from minute `since` until minute `until`."""

    pod: str
    since: int = 0
    until: int = END
    address: str = ""  # By default, each process has its own address.
    extra: Mapping[str, Values] = field(default_factory=dict)
    scrape_seconds: int = 30

    def scrape(self, minute: float) -> dict[str, float | None]:
        return {name: value_at(values, minute) for name, values in self.extra.items()}


@dataclass(frozen=True)
class Member(Process):
    term: Values = 5
    leads: Values = 0
    has_leader: Values = 1
    cluster_id: str = "a"
    voters: int = 3
    http_errors: Values = 0
    grpc_errors: Values = 0
    released: bool = False  # Whether the member exports only the metrics of release 0.3.0.

    def scrape(self, minute: float) -> dict[str, float | None]:
        leads, has_leader = value_at(self.leads, minute) or 0, value_at(self.has_leader, minute)
        series: dict[str, Values] = {
            "up": 1,
            "process_start_time_seconds": START + 60 * self.since,
            'oarlock_build_info{version="1"}': 1,
            "oarlock_member_ready": 1,
            "oarlock_raft_term": self.term,
            'oarlock_raft_role{role="leader"}': leads,
            "oarlock_raft_commit_lag_entries": 0,
            "oarlock_raft_leader_changes_total": 1,
            "oarlock_raft_leader_contact_age_seconds": 0 if has_leader else 60,
        }
        if leads:
            series |= {"oarlock_raft_voters": self.voters, "oarlock_raft_failure_tolerance": self.voters // 2}
        if not self.released:
            series[f'oarlock_client_errors_total{{api="HTTP",started="{self.since}"}}'] = self.http_errors
            series[f'oarlock_client_errors_total{{api="gRPC",started="{self.since}"}}'] = self.grpc_errors
            if has_leader:
                series[f'oarlock_raft_leader_term{{raft_cluster_id="{self.cluster_id}"}}'] = self.term
        return {name: value_at(values, minute) for name, values in series.items()} | super().scrape(minute)


def operator(pod: str, replicas: int, *, since: int = 0, active_until: int = END) -> Process:
    seen = {minute: START + 60 * minute for minute in range(since, active_until)}
    series = {"desired_members": replicas, "seen_timestamp_seconds": seen}
    labels = 'cluster="europe",raft_cluster="db"'  # As in Thanos, `cluster` names the Kubernetes cluster.
    return Process(pod, since, extra={f"oarlock_operator_cluster_{name}{{{labels}}}": series[name] for name in series})


def _lines(namespace: str, process: Process) -> Iterator[str]:
    instance = process.address or f"{process.pod}.{process.since}"
    target = f'namespace="{namespace}",pod="{process.pod}",instance="{instance}"'
    for second in range(60 * process.since + 7, 60 * process.until, process.scrape_seconds):
        for series, value in process.scrape(second / 60).items():
            name, _, labels = series.rstrip("}").partition("{")
            if value is not None:
                yield f"{name}{{{','.join(filter(None, (labels, target)))}}} {value} {START + second}\n"


def write_database(directory: pathlib.Path, namespaces: Mapping[str, Iterable[Process]]) -> None:
    lines = [line for name, processes in namespaces.items() for process in processes for line in _lines(name, process)]
    lines.sort(key=lambda line: line.rpartition(" ")[2])
    file = directory / "samples.txt"
    file.write_text("".join([*lines, "# EOF\n"]))
    command = ["promtool", "tsdb", "create-blocks-from", "openmetrics", file, directory / "data"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
