"""Reports the number of function calls per put on the leader, which benchmarks/harness/call_profile.py counts."""

from __future__ import annotations

import pathlib
import tempfile

from benchmarks.harness.call_profile import calls_per_put
from benchmarks.harness.scale import Scale
from benchmarks.programs import Programs
from benchmarks.report.table import Report, Row

NAME = "Function calls per put on the leader"
MOST = {1: 450, 64: 130}  # the target for each number of connections


async def measure(scale: Scale, programs: Programs) -> Report:
    with tempfile.TemporaryDirectory() as root:
        found = await calls_per_put(pathlib.Path(root))
    return report({connections: calls for connections, (calls, _) in found.items()})


def report(found: dict[int, float]) -> Report:
    """`found` maps the number of connections to the calls per put."""
    made = Report()
    for number, calls in found.items():
        name, most = f"{NAME}, {number} connection{'s' * (number > 1)}", MOST[number]
        made.rows.append(Row(name, f"{calls:.0f}", target=f"≤ {most}", holds=calls <= most))
    return made
