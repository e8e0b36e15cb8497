"""Rule 53: requests share one memory budget, and the heaviest caller is refused first."""

import asyncio
from dataclasses import replace

import pytest
from tests.support.in_process_member import settings, without_gc_tuning

from oarlock.base.memory_limit import memory_limit_bytes
from oarlock.kv import KvMachine
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.node import Node
from oarlock.runtime.sharing.memory import MIN_GRANTS, Grant, MemoryBudget, budget_for

MIB = 1 << 20


def fill(account, size=4096):
    while account.reserve(size):
        pass


def test_a_lone_caller_gets_nearly_everything_and_is_then_refused_first():
    budget = MemoryBudget(300 * MIB)
    noisy = budget.account("noisy")
    fill(noisy)
    assert budget.used_bytes > 0.94 * budget.limit_bytes
    assert budget.account("noisy").reserve(2 * MIB)
    for _ in range(100):
        fill(budget.account("noisy"), MIB)
    assert budget.account("noisy").reserve(4096)
    assert budget.account("quiet").reserve(5 * MIB)
    assert (noisy.is_heavy, budget.account("quiet").is_heavy) == (True, False)


def test_thousands_of_light_connections_leave_memory_for_another_caller():
    budget = MemoryBudget(64 * MIB)
    accounts = [budget.account("noisy") for _ in range(4096)]
    for account in accounts:
        fill(account)
    assert budget.account("quiet").reserve(100_000)
    assert budget.used_bytes <= budget.limit_bytes


async def test_many_equal_callers_and_an_overdraft_leave_memory_for_a_small_request():
    budget = MemoryBudget(64 * MIB)
    grants = [Grant(budget.account(f"pod-{number}"), 4 * MIB) for number in range(500)]
    assert sum(grant.ready.done() for grant in grants) < 25
    budget.account("noisy").add(4 * MIB)
    assert budget.used_bytes > budget.limit_bytes
    assert budget.account("quiet").reserve(5000)


def test_the_memory_of_a_connection_follows_its_token():
    budget = MemoryBudget(MIB)
    account = budget.account("10.0.0.1")
    account.add(1000)
    account.identify("job")
    account.add(-400)
    assert {name: caller.used_bytes for name, caller in budget.callers.items()} == {"job": 600}
    del account
    assert not budget.callers


async def test_waiting_requests_make_progress_although_they_fill_the_budget():
    budget = MemoryBudget(32 * MIB)
    account = budget.account("noisy")
    fill(account)
    before, grants = budget.used_bytes, [Grant(account, 100 * MIB) for _ in range(6)]
    assert sum(grant.ready.done() for grant in grants) == MIN_GRANTS
    grants.pop(3).release()
    for grant in grants:
        await asyncio.wait_for(grant.ready, 10)
        assert budget.used_bytes < budget.limit_bytes
        grant.release()
    assert (budget.used_bytes, budget.waiting) == (before, {})


async def test_a_wait_ends_although_no_memory_is_ever_released():
    budget = MemoryBudget(32 * MIB, wait_seconds=0.02)
    account = budget.account("noisy")
    fill(account)
    before, grants = budget.used_bytes, [Grant(account, 100 * MIB) for _ in range(6)]
    await asyncio.wait_for(grants[-1].ready, 10)
    assert [grant.is_granted for grant in grants] == [True] * MIN_GRANTS + [False] * (6 - MIN_GRANTS)
    for grant in grants:
        grant.release()
    assert (budget.used_bytes, budget.forced_grants, budget.waiting) == (before, 0, {})


async def test_a_wait_for_memory_is_as_long_as_a_wait_for_admission(tmp_path):
    """Both times derive from --request-timeout-ms."""
    impatient = replace(settings(tmp_path), admission_seconds=0.25)
    node = await Node.start(impatient, KvMachine(), pytest.fail, without_gc_tuning(Host()))
    await node.stop()
    assert node.memory.wait_seconds == 0.25


async def test_equal_buffers_stay_within_the_budget_and_become_heavy_only_while_a_read_waits():
    budget, readers = MemoryBudget(64 * MIB), []
    while (grant := Grant(budget.account(f"pod-{len(readers)}"), 4 * MIB, MIB // 2)).is_granted:
        grant.account.add(MIB // 4)
        grant.release()
        readers.append(grant.account)
    assert budget.account("quiet").allows(3 * MIB // 2)
    assert readers[0].is_heavy
    for account in readers[:2]:
        account.add(-MIB // 4)
    await asyncio.wait_for(grant.ready, 10)
    assert (grant.is_granted, readers[-1].is_heavy) == (True, False)


async def test_a_read_that_has_started_overtakes_the_new_reads_of_its_connection():
    account = MemoryBudget(32 * MIB).account("lister")
    new = [Grant(account, 4 * MIB, MIB) for _ in range(20)]
    assert (new[-1].is_granted, Grant(account, MIB, MIB, continues=True).is_granted) == (False, True)


async def test_the_smallest_budget_serves_the_largest_value():
    assert Grant(MemoryBudget(32 * MIB).account("reader"), 32 * MIB, 32 * MIB).is_granted


@pytest.mark.parametrize(
    ("cgroups", "files", "budget_mib"),
    [
        ("0::/\n", {"memory.max": 900 * MIB}, 300),
        ("0::/\n", {"memory.max": "max"}, 512),
        ("0::/pod/app\n", {"pod/app/memory.max": "max", "pod/memory.max": 300 * MIB}, 100),
        ("5:cpu:/a\n4:memory:/docker/a\n0::/\n", {"memory/memory.limit_in_bytes": 60 * MIB}, 32),
        ("4:memory:/\n", {"memory/memory.limit_in_bytes": 9223372036854771712}, 512),
        (None, {}, 512),
    ],
)
def test_the_default_budget_follows_the_container_limit(tmp_path, cgroups, files, budget_mib):
    contents = {f"sys/fs/cgroup/{name}": f"{value}\n" for name, value in files.items()}
    for name, text in {**contents, **({"proc/self/cgroup": cgroups} if cgroups else {})}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert budget_for(memory_limit_bytes(tmp_path)) == budget_mib * MIB
