"""The program of a backup's Job, over real members, into a directory, a real S3 server and Azurite."""

import contextlib
import hashlib
import pathlib
from collections.abc import AsyncIterator, Iterator
from datetime import UTC, datetime

import httpx
import pytest
from tests.azurite import server as azurite
from tests.integration.support.operator_harness import PORTS, free_network
from tests.s3 import server
from tests.support.etcd_snapshot_files import etcd_snapshot, put
from tests.support.process_cluster import MemberProcess, ProcessCluster, free_ports

from oarlock.archive.objects import read_object, read_text
from oarlock.object_store.interface import BackupStore, StoreError
from oarlock_operator.admin_client import MemberClient, MemberError
from oarlock_operator.api.backup import Destination
from oarlock_operator.backups.job_protocol import MANIFEST, BackupManifest, BootstrapParameters, JobOrder
from oarlock_operator.backups.worker.run_backup import AttemptFailed, take_backup
from oarlock_operator.backups.worker.run_restore import restore
from oarlock_operator.backups.worker.stored_backups import delete_backup
from oarlock_operator.backups.worker.stores import open_store
from oarlock_operator.state.observed import Endpoint

DIRECTORY = "demo/20260101T000000Z-01234567"
CLAIM = Destination.model_validate({"persistentVolumeClaim": {"claimName": "backups", "path": "raft"}})


class Street(ProcessCluster):
    """Each member at an address of its own, with the ports that the operator knows."""

    network = ""

    def add(self, name: str) -> MemberProcess:
        host = f"{self.network}.{len(self.members) + 1}"
        member = MemberProcess(name, self.root, self.token_file, self.options, self.python, host, ports=PORTS)
        self.members[name] = member
        member.start()
        return member


KINDS = ["claim", *(pytest.param(kind, marks=pytest.mark.slow) for kind in ("s3", "azure"))]


@contextlib.contextmanager
def backup_store(kind: str, root: pathlib.Path) -> Iterator[BackupStore]:
    """Yields the store of one backup."""
    if kind == "claim":
        yield open_store(CLAIM, DIRECTORY, {}, str(root / "claim"))
        return
    if kind == "azure":
        with azurite.serving(root / "azurite", free_ports(1)[0], "backups") as emulator:
            destination = Destination.model_validate(emulator.destination("backups", prefix="raft/"))
            yield open_store(destination, DIRECTORY, emulator.environment)
        return
    if not server.buildable():
        pytest.skip("needs Go, to compile an S3 server")
    with server.serving(root / "s3", free_ports(1)[0], "backups") as running:
        where = {"bucket": "backups", "prefix": "raft/", "endpoint": running.url}
        yield open_store(Destination.model_validate({"s3": where}), DIRECTORY, running.environment)


def order(uid: str = "uid") -> JobOrder:
    return JobOrder(
        action="take", backup="default/one", uid=uid, cluster="demo", destination=CLAIM, directory=DIRECTORY
    )


@pytest.mark.timeout(600)
@pytest.mark.parametrize("kind", KINDS)
async def test_backup_gets_a_manifest_only_if_it_is_complete(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setenv("NO_PROXY", "*")
    street = Street(tmp_path)
    street.network = free_network()
    members = MemberClient(httpx.AsyncClient(trust_env=False))
    now, sent = datetime(2026, 1, 1, tzinfo=UTC), list[tuple[int, int]]()
    try:
        await street.begin("a", "b", "c")
        leader = await street.leader()
        for number in range(12):
            url = f"{street.members[leader].client_url}/v1/kv/{number}"
            assert (await street.http.put(url, content=number.to_bytes() * 1_000_000)).is_success
        committed, revision = (await street.status(leader))["commit_index"], (await street.status(leader))["revision"]
        endpoints = [Endpoint(one.host, street.token) for one in street.members.values()]

        async def taken(kept: BackupStore, uid: str = "uid") -> BackupManifest:
            return await take_backup(order(uid), endpoints, members, kept, lambda: now, lambda *args: sent.append(args))

        with backup_store(kind, tmp_path) as kept:
            first = await taken(kept)
            assert kept.location.endswith(f"/raft/{DIRECTORY}")
            data = await read_object(kept, first.file, await kept.size(first.file))
            assert (len(data), hashlib.sha256(data).hexdigest()) == (first.size_bytes, first.sha256)
            assert BackupManifest.model_validate_json(await read_text(kept, MANIFEST)) == first
            assert first.index >= committed
            assert first.revision == revision
            assert first.source != (await street.status(await street.leader()))["node_id"]
            assert sent[-1] == (len(data), len(data))
            assert len(data) > 12_000_000, "it went in one part"

            seed = street.add("new")
            wanted = order().model_copy(
                update={"action": "restore", "uid": "", "beginning": await begins(street, seed)}
            )
            wanted = wanted.model_copy(update={"known_revision": 3 * 10**15})
            restored = await restore(wanted, Endpoint(seed.host, street.token), members, kept, str(tmp_path))
            assert restored.keys == 12
            assert restored.revision > wanted.known_revision
            assert not first.unchecked
            response = await street.http.get(f"{seed.client_url}/v1/kv/11")
            assert response.content == b"\x0b" * 1_000_000
            seed.kill()
            del street.members[seed.name]

            assert await taken(kept) == first, "one whose last words were lost is taken for what it is"
            with pytest.raises(AttemptFailed, match="already contains a different backup"):
                await taken(kept, "another")
            await kept.replace(first.file, data[:-1])
            second = await taken(kept)
            assert second.file != first.file
            assert sorted(await kept.names()) == sorted([second.file, MANIFEST]), "what was left over is deleted"

            await kept.delete(MANIFEST)
            monkeypatch.setattr(members, "snapshot_file", broken_off(members))
            with pytest.raises(MemberError, match=r"the download from .* was interrupted"):
                await taken(kept)
            monkeypatch.undo()
            monkeypatch.setenv("NO_PROXY", "*")
            assert MANIFEST not in await kept.names()
            await delete_backup(order(), kept)
            assert await kept.names() == []
    finally:
        await members.close()
        await street.close()


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.long
async def test_an_etcd_snapshot_is_restored_without_a_manifest(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setenv("NO_PROXY", "*")
    street = Street(tmp_path)
    street.network = free_network()
    members = MemberClient(httpx.AsyncClient(trust_env=False))
    name, snapshot = "etcd-2026-01-01T00:00:00+01:00.db", etcd_snapshot([put(7, b"a", b"1")])
    try:
        seed = street.add("new")
        parameters = await begins(street, seed)
        with backup_store(kind, tmp_path) as kept:
            await kept.create(name, snapshot)
            await kept.create("truncated", snapshot[:-1])

            async def restored(**fields: object) -> int:
                wanted = order().model_copy(update={"beginning": parameters.model_copy(update=fields)})
                return (await restore(wanted, Endpoint(seed.host, street.token), members, kept, str(tmp_path))).revision

            with pytest.raises(AttemptFailed, match=r"no valid manifest.*spec.bootstrap.restore.file"):
                await restored()
            with pytest.raises(AttemptFailed, match="contains no file missing"):
                await restored(file="missing")
            with pytest.raises(AttemptFailed, match=f"{DIRECTORY}/truncated: .*it is truncated"):
                await restored(file="truncated")
            assert await restored(file=name, keep_revision=True) == 7
            assert await restored(file=name, keep_revision=True) == 7, "a repeated Job must get the same result"
            with pytest.raises(AttemptFailed, match="bootstrapped by another request; a restore needs"):
                await restored(file=name)
        assert (await street.http.get(f"{seed.client_url}/v1/kv/a")).content == b"1"
    finally:
        await members.close()
        await street.close()


async def begins(street: Street, seed: MemberProcess) -> BootstrapParameters:
    node_id = (await street.answering(seed.name))["node_id"]
    return BootstrapParameters(node_id=node_id, request_id="r", cluster_id="new", min_voters=1)


def broken_off(members: MemberClient) -> object:
    """The answer of a member that dies in the middle of it."""
    complete = members.snapshot_file

    class Half:
        def __init__(self, response: httpx.Response):
            self.headers, self._response = response.headers, response

        async def aiter_raw(self, size: int) -> AsyncIterator[bytes]:
            count = 0
            async for chunk in self._response.aiter_raw(size):
                yield chunk
                count += 1
                if count > 9:
                    raise httpx.ReadError("connection reset")

    @contextlib.asynccontextmanager
    async def half(endpoint: Endpoint, *arguments: object) -> AsyncIterator[Half]:
        async with complete(endpoint, *arguments) as response:
            yield Half(response)

    return half


def test_missing_credentials_do_not_fall_back_to_the_node_identity() -> None:
    """Without credentials it would be the Node's."""
    where = Destination.model_validate({"s3": {"bucket": "backups", "endpoint": "http://127.0.0.1:1"}})
    with pytest.raises(StoreError, match="no credentials"):
        open_store(where, DIRECTORY, {})
