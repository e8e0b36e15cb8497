"""Tests crashes and rolling updates of a nondeterministic state machine on real members."""

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from tests.integration.support.machine_cluster import NAMES, MachineCluster, machine_cluster, until

CLIENTS = 4


@contextlib.asynccontextmanager
async def load(cluster: MachineCluster, placed: dict[str, Any]) -> AsyncIterator[Callable[[], Awaitable[None]]]:
    """Places orders, and records their results. Yields a function that waits for further acknowledgments."""
    numbers, stop = itertools.count(), asyncio.Event()

    async def place_orders() -> None:
        while not stop.is_set():
            name = f"order {next(numbers)}"
            placed[name] = await cluster.do("place", name=name)

    async def progress() -> None:
        target = len(placed) + 10 * CLIENTS

        async def is_reached() -> bool:
            return len(placed) >= target

        await until(is_reached)

    async with asyncio.TaskGroup() as tasks:
        for _ in range(CLIENTS):
            tasks.create_task(place_orders())
        yield progress
        stop.set()


async def check_orders(cluster: MachineCluster, placed: dict[str, Any]) -> dict[str, Any]:
    """Checks that every member has each acknowledged order exactly once, and returns the orders."""

    def generated(orders: dict[str, Any]) -> dict[str, Any]:
        return {name: (order["id"], order["at"], set(order["tags"])) for name, order in orders.items()}

    await cluster.converge()
    for member in NAMES:
        count, orders = await cluster.query(member, "everything")
        assert count == len(placed)
        assert generated(orders) == generated(placed)
    assert cluster.running.complaints() == []
    return dict(orders)


@pytest.mark.long
async def test_acknowledged_results_survive_crashes_of_the_leader_and_of_all_members(tmp_path: Path) -> None:
    placed: dict[str, Any] = {}
    async with machine_cluster(tmp_path, "versioned_orders.py:V1") as cluster:
        async with load(cluster, placed) as progress:
            await progress()
            await cluster.crash(await cluster.running.leader())
            await progress()
            await cluster.crash(*NAMES)
            await progress()
        await check_orders(cluster, placed)


@pytest.mark.long
async def test_acknowledged_results_survive_three_rolling_updates(tmp_path: Path) -> None:
    placed: dict[str, Any] = {}
    async with machine_cluster(tmp_path, "versioned_orders.py:V1") as cluster:
        await cluster.do("note", text="in the table that version 4 removes")
        async with load(cluster, placed) as progress:
            for version in (2, 3, 4):
                for member in NAMES:
                    await progress()
                    await cluster.crash(member, machine=f"versioned_orders.py:V{version}")
                await cluster.wait_for("class_version", version)
            await cluster.do("ship", name="order 0")
            await cluster.crash(*NAMES)
            await progress()
        orders = await check_orders(cluster, placed)
        assert {order["size"] for order in orders.values()} == {3}
        for member in NAMES:
            assert await cluster.query(member, "in_stage", stage="shipped") == ["order 0"]
            assert set(await cluster.query(member, "in_stage", stage="open")) == placed.keys() - {"order 0"}
            assert await cluster.metric(member, 'oarlock_machine_index_entries{index="by_stage"}') == len(placed)
        assert (await cluster.post("a", "note", text="")).json()["code"] == "no_such_command"


@pytest.mark.long
async def test_newer_leader_stores_nothing_that_the_active_version_would_lose(tmp_path: Path) -> None:
    async with machine_cluster(tmp_path, "versioned_orders.py:V1") as cluster:
        await cluster.crash("c", machine="versioned_orders.py:V2")
        await cluster.lead("c")
        order = await cluster.do("place", name="one")
        for member in ("a", "c"):
            response = await cluster.post(member, "resize", name="one")
            assert (response.json()["code"], response.json()["retryable"]) == ("version_not_in_force", True)
        assert (await cluster.query("a", "everything"))[1]["one"]["id"] == order["id"]
        assert (await cluster.query("c", "everything"))[1]["one"]["size"] == 0
        for member in ("a", "b"):
            await cluster.crash(member, machine="versioned_orders.py:V2")
        await cluster.wait_for("class_version", 2)
        await cluster.do("resize", name="one")
        assert (await cluster.query("a", "everything"))[1]["one"]["size"] == 7


@pytest.mark.long
async def test_leader_keeps_the_timers_of_a_command_that_its_class_lacks(tmp_path: Path) -> None:
    async with machine_cluster(tmp_path, "versioned_orders.py:V1") as cluster:
        await cluster.crash("c", machine="versioned_orders.py:V4")
        await cluster.lead("a")
        await cluster.do("note_first_order")
        await cluster.lead("c")

        async def is_overdue() -> bool:
            return await cluster.metric("c", "oarlock_machine_timer_lag_seconds") > 0.5

        await until(is_overdue)
        assert await cluster.metric("c", "oarlock_machine_timers") == 1
        await cluster.do("place", name="one")
        await cluster.lead("a")

        async def has_fired() -> bool:
            return bool(await cluster.query("a", "noted") == ["first order"])

        await until(has_fired)
        assert await cluster.metric("a", "oarlock_machine_timers") == 0


@pytest.mark.long
async def test_failed_migration_is_reported_until_the_class_is_fixed(tmp_path: Path) -> None:
    async with machine_cluster(tmp_path, "demanding_machine.py:V1") as cluster:
        await cluster.crash(*NAMES, machine="demanding_machine.py:BROKEN_V2")

        async def is_reported() -> bool:
            return await cluster.reported("class_version_failure") != {None}

        await until(is_reported)
        (failure,) = await cluster.reported("class_version_failure") - {None}
        assert "version 2" in failure
        assert "ValueError" in failure
        assert "secret" not in failure

        async def is_pending() -> bool:
            return 2 in await cluster.reported("pending_class_version")

        await until(is_pending)
        assert sum([await cluster.metric(name, "oarlock_machine_activation_failures_total") for name in NAMES]) >= 1
        assert await cluster.do("add") == 1
        for member in NAMES:
            await cluster.crash(member, machine="demanding_machine.py:V2")
        await cluster.wait_for("class_version", 2)
        assert await cluster.reported("class_version_failure") == {None}
        await cluster.wait_for("pending_class_version", 0)
