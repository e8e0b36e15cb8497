"""Runs the workloads of benchmarks/etcd_api/go/objects.go. A failed request raises LoadFailed."""

import json
from dataclasses import dataclass

from benchmarks.etcd_api.clients import load_program, output_of

MEAN_OBJECT_BYTES = 6_300
CLIENTS = 4


def keys_for(gigabytes: float) -> int:
    return round(gigabytes * 1e9 / MEAN_OBJECT_BYTES)


@dataclass(frozen=True)
class Objects:
    endpoints: str  # client URLs, separated by commas
    keys: int

    def command(self, arguments: str) -> list[str]:
        workload, *flags = arguments.split()
        common = [f"--endpoints={self.endpoints}", f"--key-space-size={self.keys}", f"--clients={CLIENTS}"]
        return [str(load_program()), workload, *common, *flags]

    async def run(self, arguments: str) -> int:
        """Returns the number of bytes that the workload reports, or 0 if it reports none."""
        *warnings, result = (await output_of(*self.command(arguments))).splitlines()
        for warning in warnings:
            print(warning, flush=True)
        return int(json.loads(result).get("bytes", 0))
