"""The leader's cost per write must not grow. The test counts function calls, because timings vary on a busy host."""

from __future__ import annotations

import pathlib

import pytest
from benchmarks.harness.call_profile import WORKLOADS, calls_per_request

pytestmark = [pytest.mark.alone, pytest.mark.timeout(180)]

CALLS = {
    "http-put-1": 522,
    "http-put-64": 121,
    "grpc-put-1": 546,
    "grpc-put-64": 140,
    "grpc-txn-put-64": 196,
    "grpc-compare-and-put-64": 233,
}
"""The calls per request for each workload, on an idle host. Record improvements here."""

TOLERANCE = 1.1
ONE_CLIENT_TOLERANCE = 1.2
"""With one client, a busy host raises the count by up to 11%, because fewer events share an event loop iteration."""


@pytest.mark.slow
async def test_function_calls_per_put_stay_within_the_budget(tmp_path: pathlib.Path) -> None:
    found = {name: calls for name, (calls, _) in (await calls_per_request(tmp_path, CALLS)).items()}
    print(found)
    for name, calls in CALLS.items():
        budget = calls * (ONE_CLIENT_TOLERANCE if WORKLOADS[name].clients == 1 else TOLERANCE)
        assert found[name] <= budget, f"for a profile: python -m benchmarks.harness.call_profile {name} --top 40"
