"""A member's buffers follow its memory limit, and a limit that is too small is reported."""

from dataclasses import replace

import pytest
from tests.support import in_process_member

from oarlock.cluster.request_limits import CEILING_REQUEST_BYTES
from oarlock.runtime.memory_sizes import capacity_for, tuning_for
from oarlock.runtime.settings import Tuning
from oarlock.runtime.sharing.capacity import CONNECTION_BYTES, OPEN_CALL_BYTES, TLS_BYTES, WATCH_BYTES, Capacity
from oarlock.runtime.sharing.memory import MemoryBudget

MIB = 1 << 20


@pytest.mark.parametrize("limit_bytes", [None, 1 << 30, 64 << 30])
def test_ample_memory_keeps_the_default_sizes(limit_bytes):
    assert tuning_for(limit_bytes) == Tuning()


@pytest.mark.parametrize("limit_mib", [256, 384, 512, 768, 1023])
def test_buffers_take_less_than_half_of_the_limit(limit_mib):
    sizes = tuning_for(limit_mib * MIB)
    writes = max(sizes.in_flight_bytes, sizes.forwarded_bytes) + sizes.uncommitted_bytes + sizes.backlog_bytes
    subscriptions = max(sizes.watch_cache_bytes + 2 * sizes.watch_match_bytes, sizes.live_query_bytes)
    assert writes + subscriptions + 8 * sizes.replication_bytes < limit_mib * MIB / 2


def test_the_largest_write_fits_at_any_limit():
    sizes = tuning_for(MIB)
    assert min(sizes.in_flight_bytes, sizes.forwarded_bytes) > CEILING_REQUEST_BYTES + MIB


@pytest.mark.parametrize(("limit_mib", "is_reported"), [(255, True), (256, False)])
async def test_a_small_limit_is_reported_and_the_member_serves(tmp_path, monkeypatch, limit_mib, is_reported):
    settings, warnings = replace(in_process_member.settings(tmp_path), memory_limit_bytes=limit_mib * MIB), []
    monkeypatch.setattr(in_process_member, "settings", lambda _: settings)
    monkeypatch.setattr("oarlock.base.event_logging.EventLogger.warning", lambda _, event, **__: warnings.append(event))
    async with in_process_member.running_member(tmp_path) as member:
        assert (await member.client.put("/v1/kv/a", content=b"1")).status_code == 201
        assert (await member.peer.get("/admin/status")).json()["memory_limit_bytes"] == limit_mib * MIB
        codes = [problem["code"] for problem in (await member.client.get("/v1/overview")).json()["problems"]]
    assert ("memory_limit_small" in codes, "memory_limit_small" in warnings) == (is_reported, is_reported)


def test_one_gibibyte_holds_the_full_numbers_of_calls_and_connections():
    limit_bytes = capacity_for(1 << 30).limit_bytes
    assert limit_bytes > 50_000 * (OPEN_CALL_BYTES + WATCH_BYTES)
    assert limit_bytes > 4096 * (CONNECTION_BYTES + TLS_BYTES)


@pytest.mark.parametrize(
    ("limit_mib", "budget_mib", "used_mib", "left_mib"),
    [(256, 85, 37, 85), (256, 85, 80, 42), (256, 32, 90, 32), (256, 128, 10, 118), (1024, 341, 500, 262)],
)
def test_budget_lends_memory_to_the_capacity(limit_mib, budget_mib, used_mib, left_mib):
    budget = MemoryBudget(budget_mib * MIB)
    capacity = Capacity(budget, capacity_for(limit_mib * MIB))
    capacity.add("a", used_mib * MIB)
    assert budget.limit_bytes // MIB == left_mib
    capacity.add("a", -used_mib * MIB // 4)
    assert budget.limit_bytes // MIB == left_mib, "the remaining connections keep the freed memory from being reused"
    capacity.add("a", -used_mib * MIB * 3 // 4)
    assert budget.limit_bytes == budget_mib * MIB
