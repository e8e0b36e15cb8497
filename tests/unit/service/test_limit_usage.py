"""Tests the measurement of the shared limits on a real member, whose clocks the tests can advance."""

import asyncio
import time
from pathlib import Path

import pytest
from tests.support.in_process_member import RunningMember, running_member, until

from oarlock import Machine, command
from oarlock.api.admin.status import measured_status
from oarlock.api.overview import collector
from oarlock.cluster.versions import TTL_KEYS_SINCE
from oarlock.kv import KvMachine
from oarlock.machine import idempotency
from oarlock.machine.errors import RecordDamaged
from oarlock.runtime.host.injected_dependencies import Host, read_wall_ms
from oarlock.service import limit_usage
from oarlock.service.limit_usage import measure_limits
from oarlock.typed import TypedMachine


class Clock:
    def __init__(self) -> None:
        self.ahead_seconds = 0
        self.host = Host(
            monotonic=lambda: time.monotonic() + self.ahead_seconds,
            wall_ms=lambda: read_wall_ms() + 1000 * self.ahead_seconds,
            major_faults=lambda: 0,
        )


class Jobs(Machine):
    @command
    def schedule(self, seconds: float) -> str:
        self.context.after(seconds, Jobs.fail)
        return "x" * 5000

    @command
    def fail(self) -> None:
        raise ValueError("the job has failed")


def used(member: RunningMember) -> dict[str, int]:
    return {usage.name: usage.used for usage in measure_limits(member.node)}


async def put_with_keys(member: RunningMember, keys: range) -> None:
    for key in keys:
        (await member.client.put("/v1/kv/k", headers={"Idempotency-Key": str(key)})).raise_for_status()


async def add_a_lease_and_two_ttl_keys(member: RunningMember) -> None:
    (await member.client.post("/v1/leases", json={"ttl_seconds": 600})).raise_for_status()
    for key in "abb":
        (await member.client.put(f"/v1/kv/{key}?ttl_seconds=600")).raise_for_status()


async def test_status_and_metrics_report_the_same_usage(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        await put_with_keys(member, range(3))
        for _ in range(2):
            (await member.client.post("/v1/leases", json={"ttl_seconds": 600})).raise_for_status()
        token = (await member.peer.post("/admin/access", json={"enabled": True})).json()["token"]
        headers = {"Authorization": f"Bearer {token}"}
        (await member.client.post("/v3/auth/role/add", json={"name": "reader"}, headers=headers)).raise_for_status()
        limits = (await member.peer.get("/admin/status")).json()["limits"]
        metrics = (await member.ops.get("/metrics")).text
    reported = {usage["name"]: (usage["used"], usage["limit"]) for usage in limits}
    file_bytes, largest_bytes = reported.pop("state_file_bytes")
    assert 0 < file_bytes < 1 << 20 < largest_bytes <= 1 << 40
    expected = {
        "leases": (2, 100_000),
        "idempotency_records": (3, 4_194_304),
        "tokens": (1, 10_000),
        "roles": (1, 1000),
        "permission_bytes": (0, 32 << 20),
    }
    assert expected.items() <= reported.items()
    series = dict(line.rsplit(" ", 1) for line in metrics.splitlines() if line.startswith("oarlock_shared_limit_"))
    for name, values in reported.items():
        exported = [float(series[f'oarlock_shared_limit_{part}{{limit="{name}"}}']) for part in ("used", "capacity")]
        assert tuple(exported) == values


async def test_ttl_keys_do_not_count_as_leases(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        await add_a_lease_and_two_ttl_keys(member)
        assert {("leases", 1, 100_000), ("ttl_keys", 2, 1_000_000)} <= set(measure_limits(member.node))


async def test_ttl_keys_count_as_leases_in_an_earlier_cluster_version(tmp_path: Path) -> None:
    class EarlierStore(KvMachine):
        version = TTL_KEYS_SINCE - 1

    async with running_member(tmp_path, machine=EarlierStore()) as member:
        await add_a_lease_and_two_ttl_keys(member)
        assert (used(member)["leases"], "ttl_keys" in used(member)) == (3, False)


async def test_full_table_is_reported_until_its_records_expire_although_nothing_removes_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idempotency, "max_records", lambda _: 10)
    monkeypatch.setattr(collector, "INTERVAL_SECONDS", 0)
    monkeypatch.setattr(collector, "MIN_INTERVAL_SECONDS", 0)
    clock = Clock()
    async with running_member(tmp_path, host=clock.host) as member:

        async def level() -> str:
            return str((await member.client.get("/v1/overview")).json()["verdict"]["level"])

        for keys, expected in ((range(7), "healthy"), (range(7, 8), "warning"), (range(8, 10), "critical")):
            await put_with_keys(member, keys)
            assert await level() == expected
        rejected = (await member.client.put("/v1/kv/k", headers={"Idempotency-Key": "next"})).json()
        assert rejected["code"] == "idempotency_full"
        assert "for 5 minutes; retry for up to that long" in rejected["detail"]
        clock.ahead_seconds = 280
        assert await level() == "critical"
        clock.ahead_seconds = 300
        assert await level() == "healthy"
        assert (used(member)["idempotency_records"], member.node.environment.idempotency_records) == (0, 10)


async def test_rare_writes_do_not_keep_the_report_of_an_expired_burst_alive(tmp_path: Path) -> None:
    clock = Clock()
    async with running_member(tmp_path, host=clock.host) as member:
        await asyncio.gather(*(put_with_keys(member, range(start, start + 4)) for start in range(0, 200, 4)))
        clock.ahead_seconds = 3600
        await put_with_keys(member, range(1000, 1001))
        assert member.node.environment.idempotency_records > 100
        assert 1 <= used(member)["idempotency_records"] < 15


async def test_expired_tokens_do_not_count(tmp_path: Path) -> None:
    clock = Clock()
    async with running_member(tmp_path, host=clock.host) as member:
        for token in ({"name": "lasting", "read": ["a/"]}, {"name": "brief", "read": ["b/"], "ttl_seconds": 60}):
            (await member.peer.post("/admin/tokens", json=token)).raise_for_status()
        assert (used(member)["tokens"], used(member)["permission_bytes"]) == (2, 204)
        clock.ahead_seconds = 60
        assert (used(member)["tokens"], len(member.node.environment.access.tokens)) == (1, 2)
        assert used(member)["permission_bytes"] == 102


async def test_custom_state_machine_reports_its_timers_and_the_size_of_its_results(tmp_path: Path) -> None:
    clock = Clock()
    async with running_member(tmp_path, machine=TypedMachine(Jobs), host=clock.host) as member:
        for seconds in (0, 3600, 7200):
            headers = {"Idempotency-Key": str(seconds)}
            call = member.client.post("/v1/commands/schedule", json={"seconds": seconds}, headers=headers)
            (await call).raise_for_status()
        await until(member.node, lambda: member.node.environment.failed_timers)
        usage = used(member)
        assert (usage["timers"], usage["idempotency_bytes"] // 5000, "leases" in usage) == (3, 3, False)
        clock.ahead_seconds = 300
        assert used(member)["idempotency_bytes"] == 0


async def test_member_that_does_not_lead_reports_only_its_state_file(tmp_path: Path) -> None:
    async with running_member(tmp_path, bootstrap=False) as member:
        assert used(member).keys() == {"state_file_bytes"}


async def test_status_stays_available_if_a_table_is_damaged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def read_damaged(*_: object) -> int:
        raise RecordDamaged("the record does not match its checksum")

    async with running_member(tmp_path) as member:
        with monkeypatch.context() as patch:
            patch.setattr(limit_usage, "_unexpired_share", read_damaged)
            names = {usage.name for usage in measured_status(member.node).limits}
        assert names == {"state_file_bytes", "tokens", "roles", "permission_bytes"}
