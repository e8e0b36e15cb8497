"""Defines the noisy clients. Their workloads are in benchmarks/etcd_api/go/noisy.go."""

from dataclasses import dataclass, replace


@dataclass(frozen=True)
class Scenario:
    title: str
    workload: str = ""  # Without a workload, the quiet client runs alone.
    unit: str = ""
    clients: int = 1
    connections: int = 1
    total: int = 0  # the requests or watchers of a run with a fixed amount of work
    value_bytes: int = 256
    stored_keys: int = 0  # These keys are written before the run.
    read_bytes_per_second: int = 0
    repeats: bool = True  # If False, the amount of work is also fixed beside the quiet client.

    @property
    def flags(self) -> list[str]:
        return [
            f"--clients={self.clients}",
            f"--conns={self.connections}",
            f"--val-size={self.value_bytes}",
            f"--key-space-size={self.stored_keys}",
            f"--read-rate={self.read_bytes_per_second}",
        ]

    def tiny(self) -> Scenario:
        return replace(self, clients=2, total=self.total // 100 + 2)


SCENARIOS = {
    "idle": Scenario("None"),
    "lists": Scenario(
        "Large lists",
        "noisy-lists",
        "lists",
        clients=600,
        connections=20,
        total=600,
        value_bytes=5000,
        stored_keys=1000,
    ),
    "writers": Scenario("1,000 writers", "noisy-puts", "puts", clients=1000, connections=20, total=50_000),
    "bulk": Scenario(
        "Bulk transactions", "noisy-bulk", "transactions", clients=64, connections=8, total=1500, value_bytes=16
    ),
    "nested": Scenario(
        "Nested transactions", "noisy-nested", "transactions", clients=600, connections=20, total=32, value_bytes=285
    ),
    "watchers": Scenario(
        "100,000 watchers",
        "noisy-watchers",
        "events",
        clients=100,
        connections=10,
        total=99_999,  # With the quiet client's watcher, the member is exactly at its limit.
        stored_keys=250,
        repeats=False,
    ),
    "slow-reader": Scenario(
        "Slow reader",
        "noisy-lists",
        "reads",
        clients=100,
        total=100,
        value_bytes=1 << 20,
        stored_keys=1,
        read_bytes_per_second=12_500_000,
        repeats=False,
    ),
}
