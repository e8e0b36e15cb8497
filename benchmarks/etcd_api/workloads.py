"""Defines the rows of the comparison, in the order in which they run."""

import signal
from dataclasses import dataclass
from enum import Enum, auto

from benchmarks.etcd_api import loads
from benchmarks.etcd_api.loads import READ_KEY, VALUE_BYTES, Prepare
from benchmarks.report.table import Target, at_least, at_most


class Kind(Enum):
    RATE = auto()  # A rate is measured in alternating rounds, after a warm-up.
    LATENCY = auto()  # A latency is measured in alternating rounds, after a warm-up.
    QUIET_CLIENT = auto()  # This is measured like RATE, but the result is the p99 latency of a second client.
    DURATION = auto()  # A duration is measured in alternating rounds.
    IDLE = auto()  # Only CPU time is measured, in alternating rounds.
    SUSTAINED = auto()  # A rate is measured in alternating rounds, each on a new cluster while no other cluster runs.
    CHECK = auto()  # A verdict is obtained once, for Oarlock and for etcd.


class Setup(Enum):
    """The network and the disks of the clusters. Each value is the title of a table."""

    PRODUCTION = "Production profile"
    DISTANT = "Production profile, 20 ms between members"
    PLAIN = "Plaintext, no added delay"


@dataclass(frozen=True)
class Workload:
    title: str
    prepare: Prepare
    seconds: int  # this row's share of the run time, which includes starting its clusters
    target: Target | None = None  # for the ratio to etcd
    cpu_target: Target | None = None  # for the ratio of the members' CPU time to that of etcd
    kind: Kind = Kind.RATE
    setup: Setup = Setup.PLAIN


SHARED = "--clients=64 --conns=8"
VALUES = f"--val-size={VALUE_BYTES}"
WRITES = f"{VALUES} --key-space-size=100000"
OBJECTS = "--val-size=2048 --max-val-size=8192"
UPDATES = f"compare-and-put --rotate {OBJECTS}"


def reactions(setup: Setup) -> dict[str, Workload]:
    """Returns the rows in which one client waits for another client's change."""
    is_plain = setup is Setup.PLAIN
    values, operations = (VALUES, 300) if is_plain else (OBJECTS, 80)
    rate_target = at_least(0.7 if is_plain else 0.85)

    def latency(title: str, workload: str, members: str, count: int, target: Target | None = None) -> Workload:
        prepare = loads.reaction(f"{workload} {values}", members, count, is_latency=True)
        return Workload(title, prepare, 30, target, kind=Kind.LATENCY, setup=setup)

    def rate(title: str, workload: str, members: str, count: int, target: Target | None) -> Workload:
        return Workload(title, loads.reaction(f"{workload} {values}", members, count), 30, target, setup=setup)

    rows = {
        "event-leader": latency("Put on the leader, until its event on the leader", "event", "00", 40),
        "event": latency("Put on the leader, until its event on a follower", "event", "01", 40, at_most(1.3)),
        "event-followers": latency("Put on a follower, until its event on the other", "event", "12", 40),
        "controllers": rate(
            "Exchanges between two controllers on followers", "controllers", "12", operations, rate_target
        ),
        "lock-1": rate("Lock and unlock by one client on a follower", "lock", "1", operations, rate_target),
        "handover": latency(
            "Handover of a lock between followers", "handover", "12", 20, at_most(0.3) if is_plain else None
        ),
        "lock-6": rate(
            "One lock that six clients on all members want",
            "lock --clients=6",
            "012012",
            100,
            at_least(3) if is_plain else None,
        ),
        "expiry": latency("End of a lease, until its event on a follower", "expiry", "12", 20),
    }
    return {name if is_plain else f"production-{name}": row for name, row in rows.items()}


WORKLOADS = {
    "production-1": Workload(
        "Compare-and-put, 1 client",
        loads.own(f"{UPDATES} --clients=1 --conns=3", 240),
        seconds=35,
        target=at_least(1),
        setup=Setup.PRODUCTION,
    ),
    "production": Workload(
        "Compare-and-put, 64 clients",
        loads.own(f"{UPDATES} --clients=64 --conns=9", 3_000),
        seconds=55,
        target=at_least(1.5),
        setup=Setup.PRODUCTION,
    ),
    "sustained": Workload(
        "Compare-and-put, 64 clients, for 40 seconds without a pause",
        loads.sustained(f"{UPDATES} --clients=64 --conns=9", 40),
        seconds=300,
        target=at_least(1.15),
        cpu_target=at_most(1),
        kind=Kind.SUSTAINED,
        setup=Setup.PRODUCTION,
    ),
    "reads-1": Workload(
        "Linearizable reads over all members, 1 client",
        loads.reads(OBJECTS, "--clients=1 --conns=3", 450),
        seconds=25,
        target=at_least(1.2),
        setup=Setup.PRODUCTION,
    ),
    "reads": Workload(
        "Linearizable reads over all members, 64 clients",
        loads.reads(OBJECTS, "--clients=64 --conns=9", 6_000),
        seconds=30,
        target=at_least(1.2),
        setup=Setup.PRODUCTION,
    ),
    "killed": Workload(
        "Time without writes after the leader is killed",
        loads.leader_failure(signal.SIGKILL),
        seconds=50,
        kind=Kind.DURATION,
        setup=Setup.PRODUCTION,
    ),
    "silent": Workload(
        "Time without writes after the leader goes silent",
        loads.leader_failure(signal.SIGSTOP),
        seconds=55,
        target=at_most(0.9),
        kind=Kind.DURATION,
        setup=Setup.PRODUCTION,
    ),
    **reactions(Setup.PRODUCTION),
    "follower-read": Workload(
        "Latency of a linearizable read on a follower",
        loads.follower_reads(OBJECTS, 50),
        seconds=25,
        target=at_most(0.55),
        kind=Kind.LATENCY,
        setup=Setup.DISTANT,
    ),
    "put": Workload(
        "`put`, 64 clients on 8 connections",
        loads.benchmark(f"put {SHARED} {WRITES}", 10_000),
        seconds=50,
        target=at_least(1.5),
    ),
    "put-1": Workload(
        "`put`, 1 client",
        loads.benchmark(f"put --clients=1 --conns=1 {WRITES}", 800),
        seconds=35,
    ),
    "range": Workload(
        "`range`, linearizable, one key, 64 clients on 8 connections",
        loads.benchmark(f"range {READ_KEY} --consistency=l {SHARED}", 12_000),
        seconds=35,
    ),
    "compare-and-put": Workload(
        "Compare-and-put, 64 clients on 8 connections",
        loads.own(f"compare-and-put {SHARED} {VALUES}", 4_000),
        seconds=25,
    ),
    "watch": Workload(
        "Events delivered to 1,000 watchers",
        loads.own(f"watch --watchers=1000 --conns=10 --clients=10 {VALUES}", 300),
        seconds=20,
    ),
    "list": Workload(
        "Values listed: 50,000 of 2 KiB, in pages of 500",
        loads.listing(50_000, 2048, 500),
        seconds=35,
    ),
    "bulk": Workload(
        "Transactions of 128 puts, 64 clients",
        loads.bulk(600, alone=True),
        seconds=35,
    ),
    "bulk-shared": Workload(
        "p99 latency of a quiet client, beside transactions of 128 puts from 64 clients",
        loads.bulk(600, alone=False),
        seconds=50,
        kind=Kind.QUIET_CLIENT,
    ),
    "configmaps": Workload(
        "ConfigMaps created through kube-apiserver, 64 clients",
        loads.config_maps("--clients=64 --val-size=1024", 1_200),
        seconds=35,
    ),
    **reactions(Setup.PLAIN),
    "idle": Workload("An idle cluster", loads.idle, seconds=35, cpu_target=at_most(1), kind=Kind.IDLE),
    "check": Workload("`etcdctl check perf --load m`", loads.check_perf, seconds=132, kind=Kind.CHECK),
}
