"""Reports the number of function calls per request on the leader, which benchmarks/harness/call_profile.py counts."""

from __future__ import annotations

import pathlib
import tempfile

from benchmarks.harness.call_profile import WORKLOADS, calls_per_request
from benchmarks.harness.scale import Scale
from benchmarks.programs import Programs
from benchmarks.report.table import Report, Row

CALL_LIMITS = {  # the target for each workload
    "http-put-1": 450,
    "http-put-64": 130,
    "grpc-put-1": 520,
    "grpc-put-64": 150,
    "grpc-txn-put-64": 220,
    "grpc-compare-and-put-64": 265,
}


async def measure(scale: Scale, programs: Programs) -> Report:
    with tempfile.TemporaryDirectory() as root:
        counts = await calls_per_request(pathlib.Path(root), CALL_LIMITS)
    return report({name: calls for name, (calls, _) in counts.items()})


def report(counts: dict[str, float]) -> Report:
    """`counts` maps the name of a workload to its calls per request."""
    result = Report()
    for name, calls in counts.items():
        request, clients, limit = WORKLOADS[name].request, WORKLOADS[name].clients, CALL_LIMITS[name]
        title = f"Function calls per {request} on the leader, {clients} client{'s' * (clients > 1)}"
        result.rows.append(Row(title, f"{calls:.0f}", target=f"≤ {limit}", holds=calls <= limit))
    return result
