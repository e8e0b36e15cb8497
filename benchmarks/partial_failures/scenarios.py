"""Defines the scenarios, each of which applies one fault to the leader, to a follower or to all members."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import partial

from benchmarks.partial_failures.faults import Fault, dropped_packets, limited_cpu, no_fault, slow_disk, slow_network
from tests.chaos.namespaces import EACH, larger_than

CONTROL = "control"
ONE, ONE_OR_ALL = ("leader", "follower"), ("leader", "follower", "all")


@dataclass(frozen=True)
class Scenario:
    title: str
    fault: Fault
    target: str

    def victims(self, names: Sequence[str], leader: str) -> list[str]:
        followers = [name for name in names if name != leader]
        return {"none": [], "leader": [leader], "follower": followers[:1], "all": list(names)}[self.target]


FAULTS: dict[str, tuple[str, Fault, Sequence[str]]] = {
    "sync-300ms": ("Syncs of 0.3 s", partial(slow_disk, 0.3), ONE_OR_ALL),
    "sync-1500ms": ("Syncs of 1.5 s", partial(slow_disk, 1.5), ONE_OR_ALL),
    "hung-disk": ("Hung disk", partial(slow_disk, math.inf), ONE),
    "round-trip": ("Round trip of 0.75 s", partial(slow_network, 0.75), ONE_OR_ALL),
    "large-packets": ("Dropped large packets", partial(dropped_packets, larger_than(1400)), ONE),
    "one-way": ("One-way partition", partial(dropped_packets, EACH, one_way=True), ONE),
    "isolation": ("Isolation", partial(dropped_packets, EACH), ONE),
    "cpu": ("CPU limit of 50m", partial(limited_cpu, 0.05), ONE_OR_ALL),
}
SCENARIOS = {CONTROL: Scenario("None", no_fault, "none")} | {
    f"{name}-{target}": Scenario(title, fault, target)
    for name, (title, fault, targets) in FAULTS.items()
    for target in targets
}


def matching(*patterns: str) -> list[str]:
    """Returns the names of the scenarios that match any of these shell patterns."""
    return [name for name in SCENARIOS if any(fnmatchcase(name, pattern) for pattern in patterns)]
