"""How many function calls a put costs the leader: the page's row for what benchmarks/harness/call_profile.py counts."""

from __future__ import annotations

import pathlib
import tempfile

from benchmarks.harness.call_profile import calls_per_put
from benchmarks.harness.scale import Scale
from benchmarks.programs import Programs
from benchmarks.report.table import Report, Row

NAME = "function calls for each put on the leader"
MOST = {1: 450, 64: 130}  # by connections


async def measure(scale: Scale, programs: Programs) -> Report:
    with tempfile.TemporaryDirectory() as root:
        found = await calls_per_put(pathlib.Path(root))
    return report({connections: calls for connections, (calls, _) in found.items()})


def report(found: dict[int, float]) -> Report:
    """By connections."""
    made = Report()
    for number, calls in found.items():
        name, most = f"{NAME}, {number} connection{'s' * (number > 1)}", MOST[number]
        made.rows.append(Row(name, f"{calls:.0f}", "", f"{calls:.0f}", f"≤ {most}", calls <= most))
    return made
