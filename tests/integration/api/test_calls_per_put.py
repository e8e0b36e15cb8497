"""What a put costs the leader does not creep up. Calls are counted, as time says little on a busy machine."""

from __future__ import annotations

import pathlib

import pytest
from benchmarks.harness.call_profile import calls_per_put

pytestmark = [pytest.mark.alone, pytest.mark.timeout(180)]

CALLS = {1: 443, 64: 112}
"""By connections. Write a better figure down here; one that is more than a tenth worse fails."""


@pytest.mark.slow
async def test_function_calls_per_put_stay_within_the_budget(tmp_path: pathlib.Path) -> None:
    found = {connections: calls for connections, (calls, _) in (await calls_per_put(tmp_path)).items()}
    print(found)
    for connections, calls in CALLS.items():
        assert found[connections] <= 1.1 * calls, (
            f"{connections} connections: python -m benchmarks.harness.call_profile --top 40"
        )
