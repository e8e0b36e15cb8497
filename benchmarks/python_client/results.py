"""Defines the rows of the comparison of Python clients, and formats their results."""

import statistics
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from benchmarks.python_client.loads import CALLS_PER_SECOND, LISTED, WATCHED
from benchmarks.report.table import markdown, paired

OURS, RELEASED = "Oarlock's client", "Previous release's client"
PEER_ON_OARLOCK, PEER_ON_ETCD = "etcd client on Oarlock", "etcd client on etcd"


class Row(NamedTuple):
    call: str
    style: str
    concurrency: int
    value_bytes: int = 100
    is_secure: bool = False

    @property
    def name(self) -> str:
        """The name on the command line, such as `get-64-tasks`."""
        load = "paced" if self.style == "paced" else f"{self.concurrency}-{self.style}"
        return f"{self.call}-{load}{'-large' * (self.value_bytes > 100)}{'-tls' * self.is_secure}"

    @property
    def title(self) -> str:
        calls = {"list": f"List of {LISTED:,} keys", "watch": f"Watch of {WATCHED:,} events"}
        unit = self.style if self.concurrency > 1 else self.style.removesuffix("s")
        load = f"{CALLS_PER_SECOND:,} per second" if self.style == "paced" else f"{self.concurrency:,} {unit}"
        details = [f"{self.value_bytes >> 10} KiB"] * (self.value_bytes > 100) + ["TLS and token"] * self.is_secure
        return ", ".join([calls.get(self.call, f"{self.call.capitalize()}s"), load, *details])


class Figure(NamedTuple):
    calls: int
    seconds: float
    client_cpu_seconds: float
    server_cpu_seconds: float

    @property
    def per_second(self) -> float:
        return self.calls / self.seconds

    @property
    def client_microseconds(self) -> float:
        return 1e6 * self.client_cpu_seconds / self.calls


def _rows() -> Iterator[Row]:
    # The puts leave each cluster with a history of a different length. A watch reads that history, so it runs first.
    yield from (Row(call, style, 1) for call in ("list", "watch") for style in ("tasks", "threads"))
    for call in ("get", "put"):
        yield from (Row(call, "tasks", tasks) for tasks in (1, 16, 64, 1000))
        yield Row(call, "paced", 16)
        yield from (Row(call, "threads", threads) for threads in (1, 16))
        yield from (Row(call, "tasks", tasks, value_bytes=10 << 10) for tasks in (1, 64))
    yield Row("transaction", "tasks", 128)
    yield from (Row(call, "tasks", tasks, is_secure=True) for call in ("get", "put") for tasks in (1, 64))


ROWS = {row.name: row for row in _rows()}
RATIOS: dict[str, tuple[str, Callable[[Figure], float]]] = {
    "Rate ratio": (PEER_ON_ETCD, lambda one: one.per_second),
    "CPU ratio": (PEER_ON_ETCD, lambda one: one.client_microseconds),
    "CPU ratio to the previous release": (RELEASED, lambda one: one.client_microseconds),
}
Results = Mapping[Row, Mapping[str, Sequence[Figure]]]


def text(results: Results) -> str:
    clients = (OURS, RELEASED, PEER_ON_OARLOCK, PEER_ON_ETCD)
    rows, remarks = [], []
    for row, figures in results.items():
        if row.call == "transaction":
            ours, released = (statistics.median(one.calls for one in figures[name]) for name in (OURS, RELEASED))
            remarks.append(
                f"When {row.concurrency} tasks of one client increment one key in transactions, their function runs"
                f" {ours:,.0f} times. With the previous release, it runs {released:,.0f} times."
            )
        else:
            ratios = (_ratio(figures, baseline, value) for baseline, value in RATIOS.values())
            rows.append([row.title, *(_cell(figures[name]) for name in clients), *ratios])
    return "\n\n".join([markdown(["Workload", *clients, *RATIOS], rows), *remarks])


def _cell(figures: Sequence[Figure]) -> str:
    microseconds = statistics.median(one.client_microseconds for one in figures)
    rate = statistics.median(one.per_second for one in figures)
    return f"{rate:,.0f}/s, {microseconds:,.{int(microseconds < 10)}f} µs"


def _ratio(figures: Mapping[str, Sequence[Figure]], baseline: str, value: Callable[[Figure], float]) -> str:
    ours, theirs = (list(map(value, figures[name])) for name in (OURS, baseline))
    return paired("", ours, theirs, str, None, baseline="").found
