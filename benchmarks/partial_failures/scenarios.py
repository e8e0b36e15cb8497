"""Defines the scenarios, each of which applies one fault to the leader, to a follower or to all members."""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from functools import partial

from benchmarks.harness.limited_disk import EXT4, XFS
from benchmarks.partial_failures.faults import (
    Fault,
    dropped_packets,
    frozen_disk,
    limited_cpu,
    no_fault,
    slow_disk,
    slow_network,
)
from tests.chaos.namespaces import EACH, larger_than

CONTROL = "control"
ONE, ONE_OR_ALL = ("leader", "follower"), ("leader", "follower", "all")


@dataclass(frozen=True)
class Scenario:
    title: str
    fault: Fault
    target: str = "none"
    file_system: str = EXT4
    stall_seconds: float | None = None  # The fault ends after this time, while the load continues.

    def victims(self, names: Sequence[str], leader: str) -> list[str]:
        followers = [name for name in names if name != leader]
        return {"none": [], "leader": [leader], "follower": followers[:1], "all": list(names)}[self.target]


hung_disk = partial(slow_disk, math.inf)
FAULTS: dict[str, tuple[Scenario, Sequence[str]]] = {
    "sync-300ms": (Scenario("Flushes of 0.3 s", partial(slow_disk, 0.3)), ONE_OR_ALL),
    "sync-1500ms": (Scenario("Flushes of 1.5 s", partial(slow_disk, 1.5)), ONE_OR_ALL),
    "hung-disk": (Scenario("Hung disk", hung_disk), ONE),
    "hung-xfs": (Scenario("Hung disk, XFS", hung_disk, file_system=XFS), ONE),
    "frozen-disk": (Scenario("Frozen ext4", frozen_disk), ONE),
    "frozen-xfs": (Scenario("Frozen XFS", frozen_disk, file_system=XFS), ONE),
    "stall-3s": (Scenario("Hung for 3 s", hung_disk, stall_seconds=3), ("leader",)),
    "stall-6s": (Scenario("Hung for 6 s", hung_disk, stall_seconds=6), ("all",)),
    "freeze-6s": (Scenario("Frozen for 6 s", frozen_disk, stall_seconds=6), ("all",)),
    "round-trip": (Scenario("Round trip of 0.75 s", partial(slow_network, 0.75)), ONE_OR_ALL),
    "large-packets": (Scenario("Dropped large packets", partial(dropped_packets, larger_than(1400))), ONE),
    "one-way": (Scenario("One-way partition", partial(dropped_packets, EACH, one_way=True)), ONE),
    "isolation": (Scenario("Isolation", partial(dropped_packets, EACH)), ONE),
    "cpu": (Scenario("CPU limit of 50m", partial(limited_cpu, 0.05)), ONE_OR_ALL),
}
SCENARIOS = {CONTROL: Scenario("None", no_fault)} | {
    f"{name}-{target}": replace(scenario, target=target)
    for name, (scenario, targets) in FAULTS.items()
    for target in targets
}


def matching(*patterns: str) -> list[str]:
    """Returns the names of the scenarios that match any of these shell patterns."""
    return [name for name in SCENARIOS if any(fnmatchcase(name, pattern) for pattern in patterns)]
