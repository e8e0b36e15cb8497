"""The leader's cost per write must not grow. The test counts function calls, because timings vary on a busy host."""

from __future__ import annotations

import pathlib

import pytest
from benchmarks.harness.call_profile import calls_per_request

pytestmark = [pytest.mark.alone, pytest.mark.timeout(180)]

CALLS = {
    "http-put-1": 520,
    "http-put-64": 108,
    "grpc-put-1": 540,
    "grpc-put-64": 115,
    "grpc-txn-put-64": 166,
    "grpc-compare-and-put-64": 150,
}
"""The baseline: the function calls that each request of a workload makes. Record improvements here.

Calls are only a proxy for CPU time, so do not inline code to pass this test. You may raise a number if
`python -m benchmarks.etcd_api put --commits BASE` shows the same CPU time per put as the commit before your change.
Give both CPU times in the commit message.
"""

TOLERANCE = 1.1


@pytest.mark.long
async def test_function_calls_per_put_stay_within_the_budget(tmp_path: pathlib.Path) -> None:
    found = {name: calls for name, (calls, _) in (await calls_per_request(tmp_path, CALLS)).items()}
    print(found)
    for name, calls in CALLS.items():
        hint = f"run python -m benchmarks.harness.call_profile {name} --top 40, or see CALLS for a new baseline"
        assert calls / 2 <= found[name] <= calls * TOLERANCE, hint
