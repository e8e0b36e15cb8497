"""Injects the faults, and verifies them with the kernel's counters.

Every fault is below the system calls, so it is the same for both systems. Network faults affect only the links between
members, so the client always reaches every member.
"""

import contextlib
import math
import pathlib
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

from benchmarks.harness.delayed_network import DelayedHost
from benchmarks.harness.limited_disk import Counters
from benchmarks.harness.processes import cpu_seconds
from benchmarks.partial_failures.systems import MEMBERS, Hardware
from tests.chaos import namespaces

JITTER = 0.2  # A delay varies uniformly by this share in either direction.
TOLERANCE = 0.35  # A measurement may differ from the fault's nominal value by this share.


@dataclass(frozen=True)
class Evidence:
    text: str
    took_effect: bool


Victims = Mapping[str, int]  # the process ID of each affected member
Verify = Callable[[], dict[str, Evidence]]  # It may block, and must be called while the fault lasts.
Fault = Callable[[Hardware, Victims], contextlib.AbstractContextManager[Verify]]


@contextlib.contextmanager
def no_fault(hardware: Hardware, victims: Victims) -> Iterator[Verify]:
    yield dict


@contextlib.contextmanager
def slow_disk(flush_seconds: float, hardware: Hardware, victims: Victims) -> Iterator[Verify]:
    disks = {name: hardware.disks[name] for name in victims}
    with contextlib.ExitStack() as stack:
        for disk in disks.values():
            stack.enter_context(disk.slowed(flush_seconds, JITTER))
        before = {name: disk.counters() for name, disk in disks.items()}
        yield lambda: {name: disk_evidence(flush_seconds, before[name], disks[name].counters()) for name in disks}


def disk_evidence(flush_seconds: float, before: Counters, after: Counters) -> Evidence:
    flushes, waiting = after.flushes - before.flushes, after.requests_in_flight
    if math.isinf(flush_seconds):  # One flush may have been in progress when the disk hung.
        return Evidence(f"{flushes} flushes finished, and {waiting} requests are waiting", flushes <= 1 and waiting > 0)
    mean = (after.flush_seconds - before.flush_seconds) / max(flushes, 1)
    return Evidence(f"{flushes} flushes took {mean:.2f} s on average", abs(mean / flush_seconds - 1) <= TOLERANCE)


@contextlib.contextmanager
def frozen_disk(hardware: Hardware, victims: Victims) -> Iterator[Verify]:
    with contextlib.ExitStack() as stack:
        for name in victims:
            stack.enter_context(hardware.disks[name].frozen())
        # If all members are frozen, some of them may receive nothing to write.
        yield lambda: {", ".join(victims): freeze_evidence(sum(map(waiting_threads, victims.values())))}


def waiting_threads(pid: int) -> int:
    files = pathlib.Path(f"/proc/{pid}/task").glob("*/stat")
    return sum(file.read_text().rpartition(")")[2].split()[0] == "D" for file in files)


def freeze_evidence(threads: int) -> Evidence:
    return Evidence(f"{threads} threads are waiting for the file system", threads > 0)


@contextlib.contextmanager
def slow_network(round_trip_seconds: float, hardware: Hardware, victims: Victims) -> Iterator[Verify]:
    hosts, links = hardware.network.hosts, sorted(namespaces.between(victims, MEMBERS))
    receivers = {name: [hosts[receiver] for sender, receiver in links if sender == name] for name in MEMBERS}

    def evidence(name: str) -> Evidence:
        packets = senders[name].delayed_packets()
        return delay_evidence(round_trip_seconds, senders[name].round_trip_seconds(receivers[name][0]), packets)

    with contextlib.ExitStack() as stack:
        senders = {name: DelayedHost(stack, hosts[name], round_trip_seconds / 2, JITTER) for name in MEMBERS}
        for name, sender in senders.items():
            stack.enter_context(sender.delaying(receivers[name]))
        yield lambda: {name: evidence(name) for name in victims}


def delay_evidence(round_trip_seconds: float, measured_seconds: float, packets: int) -> Evidence:
    text = f"{packets} packets were delayed, and a round trip took {measured_seconds:.2f} s"
    return Evidence(text, packets > 0 and abs(measured_seconds / round_trip_seconds - 1) <= TOLERANCE)


@contextlib.contextmanager
def dropped_packets(which: str, hardware: Hardware, victims: Victims, *, one_way: bool = False) -> Iterator[Verify]:
    """Drops the packets that match `which`. With `one_way`, the member can still send."""
    (name,), network = victims, hardware.network
    network.cut(namespaces.deaf(name, MEMBERS) if one_way else namespaces.between([name], MEMBERS), which=which)
    try:
        yield lambda: {name: drop_evidence(network.lost_packets())}
    finally:
        network.heal()


def drop_evidence(lost: Mapping[str, int]) -> Evidence:
    counts = ", ".join(f"{count} to {receiver}" for receiver, count in lost.items())
    return Evidence(f"the dropped packets were {counts}", any(lost.values()))


@contextlib.contextmanager
def limited_cpu(cores: float, hardware: Hardware, victims: Victims) -> Iterator[Verify]:
    def evidence(name: str) -> Evidence:
        used_cores = (cpu_seconds(victims[name]) - before[name]) / (time.monotonic() - started_at)
        return cpu_evidence(cores, used_cores, hardware.cpus[name].periods, hardware.cpus[name].throttled_periods)

    with contextlib.ExitStack() as stack:
        for name in victims:
            stack.enter_context(hardware.cpus[name].limited(cores))
        started_at, before = time.monotonic(), {name: cpu_seconds(pid) for name, pid in victims.items()}
        yield lambda: {name: evidence(name) for name in victims}


def cpu_evidence(cores: float, used_cores: float, periods: int, throttled: int) -> Evidence:
    """Throttling is not required, because an efficient member may need less than the limit."""
    text = f"it used {used_cores * 1000:.0f}m, and was throttled in {throttled} of {periods} periods"
    return Evidence(text, periods > 0 and used_cores <= cores * (1 + TOLERANCE))
