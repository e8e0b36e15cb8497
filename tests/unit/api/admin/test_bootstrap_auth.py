"""A bootstrap or a restore enables authentication from the start, or records the opt-out (rule 36)."""

import asyncio
import gzip
import hashlib
import json
from pathlib import Path
from typing import Any

import httpx
import pytest
from tests.support.in_process_member import RunningMember, running_member, until
from tests.unit.api.support import code, status
from tests.unit.machine.support import OLD

from oarlock.client.cluster_identity import status_in
from oarlock.cluster.versions import LATEST_VERSION, OLDEST_SERVED_VERSION
from oarlock.runtime.driver import Driver
from oarlock.storage.errors import OutOfSpace
from oarlock.storage.identity import FORMAT_VERSION, SECURING_FORMAT

OPEN_BACKUP = gzip.decompress(OLD.read_bytes())  # Its cluster version predates authentication.


async def bootstrap(member: RunningMember, authentication: bool | None, backup: bytes = b"") -> httpx.Response:
    request: dict[str, Any] = {"request_id": "r1", "cluster_id": "prod", "authentication": authentication}
    if backup:
        request["restore"] = {"digest": hashlib.sha256(backup).hexdigest()}
        await member.peer.put(f"/admin/backups/{request['restore']['digest']}", content=backup)
    return await member.peer.post("/admin/bootstrap", json=request)


async def settled(member: RunningMember) -> tuple[bool, bool]:
    """Returns whether the member requires tokens, and whether it reports an opt-out."""
    node = member.node
    await until(node, lambda: node.leader == node.node_id and node.status().cluster_version >= OLDEST_SERVED_VERSION)
    await node.read()
    report = await status(member)
    return report.access_rights, report.auth_opted_out


async def anonymous_statuses(member: RunningMember) -> set[int]:
    reads = [await member.client.get(path) for path in ("/v1/kv/app/a", "/v1/kv/app/a?consistency=stale")]
    return {response.status_code for response in (*reads, await member.client.put("/v1/kv/b", content=b"1"))}


async def administrator(member: RunningMember) -> dict[str, str]:
    response = await member.peer.post("/admin/access", json={"enabled": True})
    return {"authorization": f"Bearer {response.json()['token']}"}


def identity_format(directory: Path) -> int:
    return int(json.loads((directory / "identity").read_text().splitlines()[0])["format"])


@pytest.mark.parametrize("backup", [b"", OPEN_BACKUP], ids=["empty", "restored"])
async def test_new_cluster_never_serves_an_anonymous_client(tmp_path: Path, backup: bytes) -> None:
    seen: set[int] = set()
    async with running_member(tmp_path, bootstrap=False) as member:
        creating = asyncio.create_task(bootstrap(member, True, backup))
        while 401 not in seen:
            seen |= await anonymous_statuses(member)
            assert seen <= {401, 503}
            await asyncio.sleep(0)
        assert (await creating).status_code == 200
        assert await settled(member) == (True, False)
        assert member.node.auth.state.tokens == {}
        assert (await member.ops.get("/healthz/ready")).status_code == 200
        assert (await member.ops.get("/metrics")).status_code == 200
        headers = await administrator(member)
        assert (await member.client.get("/v1/kv/app/a", headers=headers)).status_code == (200 if backup else 404)
    async with running_member(tmp_path, bootstrap=False) as member:
        assert member.node.auth.state.on
        assert await settled(member) == (True, False)
        assert await anonymous_statuses(member) == {401}
        assert (await member.client.put("/v1/kv/b", content=b"1", headers=headers)).status_code == 201


async def test_interrupted_bootstrap_is_finished_with_authentication_and_not_by_an_earlier_release(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def full(*_: object) -> None:
        raise OutOfSpace("the disk is full")

    with monkeypatch.context() as patched:
        patched.setattr(Driver, "bootstrap_log", full)
        async with running_member(tmp_path, bootstrap=False) as member:
            assert code(await bootstrap(member, True)) == (507, "out_of_space")
    assert identity_format(tmp_path) == SECURING_FORMAT
    async with running_member(tmp_path, bootstrap=False) as member:
        assert member.node.auth.state.on
        assert await settled(member) == (True, False)
        assert (await bootstrap(member, True)).status_code == 200
    assert identity_format(tmp_path) == FORMAT_VERSION


@pytest.mark.parametrize("backup", [b"", OPEN_BACKUP], ids=["empty", "restored"])
@pytest.mark.parametrize("authentication", [True, False, None])
async def test_status_shows_the_choice_and_a_retry_cannot_change_it(
    tmp_path: Path, backup: bytes, authentication: bool | None
) -> None:
    async with running_member(tmp_path, bootstrap=False) as member:
        first = await bootstrap(member, authentication, backup)
        assert await settled(member) == (authentication is True, authentication is False)
        assert (await member.client.put("/v1/kv/b", content=b"1")).status_code == (401 if authentication else 201)
        assert (await bootstrap(member, authentication, backup)).json() == first.json()
        assert code(await bootstrap(member, not authentication, backup)) == (409, "already_bootstrapped")


@pytest.mark.parametrize("authentication", [True, False])
async def test_held_cluster_starts_at_the_previous_version_with_the_same_choice(
    tmp_path: Path, authentication: bool
) -> None:
    async with running_member(tmp_path, bootstrap=False, holds_version=True) as member:
        await bootstrap(member, authentication)
        assert await settled(member) == (authentication, not authentication)
        assert member.node.status().cluster_version == OLDEST_SERVED_VERSION


@pytest.mark.parametrize("authentication", [False, None])
async def test_restore_never_disables_the_authentication_of_its_backup(
    tmp_path: Path, authentication: bool | None
) -> None:
    async with running_member(tmp_path / "old", bootstrap=False) as member:
        await bootstrap(member, True)
        await settled(member)
        assert member.node.status().cluster_version == LATEST_VERSION
        backup = (await member.peer.get("/admin/snapshot")).content
    async with running_member(tmp_path / "new", bootstrap=False) as member:
        assert (await bootstrap(member, authentication, backup)).status_code == 200
        assert await settled(member) == (True, False)


@pytest.mark.parametrize("is_held", [False, True])
async def test_disabling_records_the_opt_out_only_from_cluster_version_6(tmp_path: Path, is_held: bool) -> None:
    async with running_member(tmp_path, holds_version=is_held) as member:
        assert await settled(member) == (False, False)
        for _ in range(2):
            assert (await member.peer.post("/admin/access", json={"enabled": False})).status_code == 200
        assert await settled(member) == (False, not is_held)
        assert member.node.auth.switched_at == (0 if is_held else member.node.status().applied_index - 1)
        await administrator(member)
        assert not (await status(member)).auth_opted_out


async def test_a_rejected_status_request_still_identifies_the_cluster(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data", bootstrap=False) as member:
        await bootstrap(member, True)
        await settled(member)
        response = await member.client.get("/v1/status", headers={"authorization": "Bearer of.another-cluster"})
        expected = {"cluster_id": member.node.cluster_id, "leader": member.node.node_id}
        assert (response.status_code, status_in(response)) == (401, expected)


async def test_a_watch_from_before_a_restore_names_the_restore(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data", bootstrap=False) as member:
        await bootstrap(member, False, OPEN_BACKUP)
        await settled(member)
        response = await member.client.get("/v1/watch?prefix=&from=1")
        assert "possibly by a restore" in response.json()["detail"]
