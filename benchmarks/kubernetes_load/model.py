"""Defines the load, the criterion for sustaining it, and the search for the highest sustained multiple.

benchmarks/README.md gives the sources of the rates. The sizes come from recording.json.
"""

import json
import math
import pathlib
from collections.abc import Mapping

import msgspec

RECORDING = pathlib.Path(__file__).parent / "recording.json"
NODES, PODS_PER_NODE = 5000, 30
LEASE_SECONDS, NODE_STATUS_SECONDS, EVENT_SECONDS = 10, 300, 3600
REPLACED_PODS_PER_SECOND, STATUS_UPDATES_PER_POD, EVENTS_PER_POD = 10, 4, 5
SLO_MS = 1000
LOWEST_MULTIPLE = 1 / 8
PRECISION = 1.05


class Model(msgspec.Struct, frozen=True, rename="pascal"):
    nodes: int
    pods: int
    events: int
    watched_resources: int
    value_bytes: dict[str, int]  # for each recorded action
    rates: dict[str, float]  # per second, for each activity in kube_cluster.go


class Plan(msgspec.Struct, frozen=True, rename="pascal"):
    """Describes one step of the load. The step includes either the restart of an API server or a compaction."""

    multiple: float
    seconds: float
    restart: bool = False
    may_abandon: bool = False  # The step fails early if its backlog reaches three seconds of load.


class Outcome(msgspec.Struct, frozen=True, rename="pascal"):
    p99_ms: dict[str, float]  # for "writes", "reads" and the watches' "events"
    samples: dict[str, int]
    errors: dict[str, int]
    list_seconds: float = 0  # 0 unless an API server has listed everything
    listed: int = 0

    @property
    def sustained(self) -> bool:
        return not self.errors and max(self.p99_ms.values(), default=math.inf) <= SLO_MS


def model_of(nodes: int) -> Model:
    recording = json.loads(RECORDING.read_text())
    sizes = {name: max(call["value_bytes"] for call in calls) for name, calls in recording["actions"].items()}
    churn = REPLACED_PODS_PER_SECOND * nodes / NODES
    rates = {
        "renew node lease": nodes / LEASE_SECONDS,
        "update node status": nodes / NODE_STATUS_SECONDS,
        "replace pod": churn,
        "update pod status": churn * STATUS_UPDATES_PER_POD,
        "create event": churn * EVENTS_PER_POD,
    }
    events = round(rates["create event"] * EVENT_SECONDS)
    return Model(nodes, nodes * PODS_PER_NODE, events, recording["watched_resources"], sizes, rates)


def next_multiple(sustained: Mapping[float, bool]) -> float | None:
    """Doubles or halves the multiple until the verdict changes, and then bisects. Returns None when it is done."""
    low = max((multiple for multiple, passed in sustained.items() if passed), default=0)
    high = min((multiple for multiple, passed in sustained.items() if not passed), default=0)
    if not high:
        return 2 * low
    if not low:
        return high / 2 if high > LOWEST_MULTIPLE else None
    return math.sqrt(low * high) if high / low > PRECISION else None
