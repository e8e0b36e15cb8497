"""The cost of an operation must not grow. The test counts instructions, because timings vary on a busy host."""

import platform
import sys

import pytest
from benchmarks.instructions.callgrind import instructions_per_operation, missing_programs
from benchmarks.instructions.workloads import WORKLOADS

INSTRUCTIONS = {
    "put-1": 773_000,
    "put-64": 218_000,
    "http-put-64": 177_000,
    "compare-and-put-64": 281_000,
    "read-64": 183_000,
    "bulk": 68_900,
    "watched-bulk": 84_700,
    "list": 40_600,
    "count": 8_650,
    "sweep": 99_800,
}
"""The baseline, as `python -m benchmarks.instructions` prints it with conda-forge's Python on x86-64, which CI uses.

Record improvements here. If you raise a number, explain in the commit message why the additional work is necessary.
"""

IS_BASELINE_BUILD = sys.version.startswith("3.15.1 | packaged by conda-forge") and platform.machine() == "x86_64"
# The same build differs only in the routines that its libraries select for the CPU, and in the layout of its memory.
# A Python that was compiled without optimizations needs about half as many instructions again.
LOWEST, HIGHEST = (0.9, 1.05) if IS_BASELINE_BUILD else (0.5, 1.75)
IN_CI = ["put-64", "read-64", "bulk", "list"]


@pytest.mark.slow
@pytest.mark.ci_cases("main")
@pytest.mark.timeout(600)
@pytest.mark.skipif(bool(missing_programs()), reason="the test needs valgrind and gcc")
@pytest.mark.parametrize("names", [IN_CI, [name for name in WORKLOADS if name not in IN_CI]], ids=["main", "others"])
def test_instructions_per_operation_match_the_baseline(names: list[str]) -> None:
    counts = instructions_per_operation(names)
    print(counts)
    ratios = {name: round(counts[name] / INSTRUCTIONS[name], 3) for name in names}
    outliers = {name: ratio for name, ratio in ratios.items() if not LOWEST <= ratio <= HIGHEST}
    assert not outliers, "run python -m benchmarks.instructions --save DIRECTORY, or see INSTRUCTIONS"
