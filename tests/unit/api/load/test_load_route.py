"""Tests `GET /v1/load` on a member that runs in the test's process."""

import asyncio
from pathlib import Path
from time import perf_counter

import pytest
from tests.support.etcd_kv import KvCaller
from tests.support.in_process_member import running_member

from oarlock.api.load.rows import MAX_CALLERS, MAX_PREFIXES
from oarlock.api.overview.peer_poller import MAX_RESPONSE_BYTES
from oarlock.runtime.sharing.load import MAX_ROWS
from oarlock.runtime.sharing.scheduler import REQUESTS
from oarlock.runtime.sharing.usage import RequestUsage


async def test_load_needs_an_administrator_and_recent_leader_contact(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Tests safety rule 36 (replicated permissions)."""
    monkeypatch.setattr("oarlock.service.auth.CACHE_SECONDS", -1)
    async with running_member(tmp_path) as member:
        admin = (await member.peer.post("/admin/access", json={"enabled": True})).json()["token"]
        reader = (await member.peer.post("/admin/tokens", json={"name": "reader", "read": [""]})).json()["token"]

        async def status(token: str) -> int:
            headers = {"authorization": f"Bearer {token}"} if token else {}
            return (await member.client.get("/v1/load", headers=headers)).status_code

        assert [await status(token) for token in (admin, reader, "")] == [200, 403, 401]
        assert (await member.stranger.get("/admin/load")).status_code == 401
        assert (await member.ops.get("/v1/load")).status_code == 404
        monkeypatch.setattr("oarlock.service.auth.contact_age", lambda *_: 31.0)
        assert await status(admin) == 503


@pytest.mark.slow
async def test_keys_of_a_list_are_counted_before_it_ends_and_only_once(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        for batch in range(30):
            puts = [{"put": f"pods/{batch}/{number}", "value": ""} for number in range(100)]
            (await member.client.post("/v1/txn", json={"then": puts})).raise_for_status()

        def requests_and_keys() -> tuple[int, int]:
            loads = [load for _, rows in member.node.load.periods for key, load in rows.items() if key[1] == b"pods/"]
            return sum(load.requests for load in loads), sum(load.keys for load in loads)

        listing, seen = asyncio.create_task(KvCaller(member).call("Range", key=b"pods/", range_end=b"pods0")), set()
        while not listing.done():
            seen.add(requests_and_keys())
            await asyncio.sleep(0)
        assert listing.result().count == 3000
        assert any(keys and not requests for requests, keys in seen)
        assert requests_and_keys() == (1, 3000)


async def test_invalid_window_is_rejected(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        for http, path in ((member.client, "/v1/load"), (member.peer, "/admin/load")):
            for seconds in ("1", "61", "-5", "nan"):
                assert "from 2 to 60" in (await http.get(path, params={"seconds": seconds})).json()["detail"]
            assert (await http.get(f"{path}?minutes=1")).json()["code"] == "unknown_parameter"


async def test_full_table_gives_a_small_response_that_viewers_share(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        table, now = member.node.load, perf_counter()
        for number in range(3 * MAX_ROWS):
            key = b"\x01" * 64 + b"/" + b"\xff" * 60 + b"%d/" % number
            table.record(RequestUsage(flow=(REQUESTS, f"c{number // 3}", 0), key=key), "Put", False, now, now)
        for number in range(MAX_ROWS):
            table.record(RequestUsage(flow=(REQUESTS, f"late{number}", 0)), "Put", False, now, now)
        assert len(table.periods[-1][1]) == 2 * MAX_ROWS + 1
        assert len((await member.peer.get("/admin/load?seconds=60")).content) < MAX_RESPONSE_BYTES / 4
        responses = await asyncio.gather(*(member.client.get("/v1/load?seconds=60") for _ in range(5)))
    assert len({response.content for response in responses}) == 1
    load = responses[0].json()
    assert (len(load["callers"]), sum(bool(row["prefix"]) for row in load["prefixes"])) == (
        MAX_CALLERS + 1,
        MAX_PREFIXES,
    )
    assert (load["callers"][0]["caller"], load["callers"][0]["share"]) == (None, 1 - 3 * MAX_CALLERS / (4 * MAX_ROWS))


async def test_load_names_the_caller_that_has_exhausted_the_memory(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        budget = member.node.memory
        account = budget.account("hoarder")
        while account.reserve(1 << 20):
            pass
        first = (await member.client.get("/v1/load")).json()["callers"][0]
        assert (first["caller"], first["memory_bytes"]) == ("hoarder", account.used_bytes)
        metrics = dict(line.rsplit(" ", 1) for line in (await member.ops.get("/metrics")).text.splitlines())
        assert float(metrics["oarlock_request_memory_bytes"]) == account.used_bytes
        assert float(metrics["oarlock_request_memory_limit_bytes"]) == budget.limit_bytes
