"""Applies the retention of an archive in Azurite and in a real S3 server, which themselves protect objects."""

import httpx
import pytest
from tests.azurite import server as azure_server
from tests.s3 import server as s3_server
from tests.support.process_cluster import free_ports

from oarlock.archive.names import BaseName, ChunkName
from oarlock.archive.objects import create_object, load_catalog
from oarlock.archive.writing.retention import Pruned, prune
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.object_store.interface import BackupStore
from oarlock.object_store.urls import open_url

pytestmark = pytest.mark.long

START_MS, DIGEST, CONTENT = 1_800_000_000_000, "0" * 32, b"content that nobody replays"
BASES = [BaseName(n, n, START_MS + n * 1000, DIGEST, False, len(CONTENT)) for n in (0, 3, 6, 9)]
CHUNKS = [ChunkName(n - 1, n, 1, n * 1000, n, START_MS + n * 1000, DIGEST, False, len(CONTENT)) for n in range(1, 13)]


@pytest.fixture(autouse=True)
def without_proxy(monkeypatch) -> None:
    monkeypatch.setenv("NO_PROXY", "*")


async def fill(store: BackupStore) -> None:
    for name in (*BASES, *CHUNKS):
        await create_object(store, f"main/{name.path}", CONTENT)


async def keep_last_base(store: BackupStore) -> Pruned:
    return await prune(store, await load_catalog(store), "main", CHUNKS[-1].time_ms, ArchiverSettings(keep_seconds=2))


async def test_a_base_with_a_blob_snapshot_keeps_its_log_until_the_snapshot_is_deleted(tmp_path) -> None:
    with azure_server.serving(tmp_path, free_ports(1)[0], "backups") as azure:
        store = open_url(azure.location("backups/archive"), azure.environment)
        await fill(store)
        blob = f"{azure.url}/backups/archive/main/{BASES[0].path}?{azure_server.sas_token('cwd')}"
        async with httpx.AsyncClient(trust_env=False, timeout=60) as http:
            (await http.put(f"{blob}&comp=snapshot")).raise_for_status()
            for _ in range(2):  # The second round no longer sees the base at which the kept log ends.
                failure = (await keep_last_base(store)).failure
                assert BASES[0].path in failure
                assert "DELETE failed (HTTP 409)" in failure
                (timeline,) = (await load_catalog(store)).timelines
                assert timeline.objects == [BASES[0], *CHUNKS[:3], BASES[-1], *CHUNKS[8:]]
                assert not timeline.unexpected_gaps
            (await http.delete(blob, headers={"x-ms-delete-snapshots": "only"})).raise_for_status()
        assert not (await keep_last_base(store)).failure
        assert {path async for path, _ in store.walk()} == {f"main/{name.path}" for name in (BASES[-1], *CHUNKS[8:])}


async def test_object_lock_keeps_the_versions_without_stopping_the_retention(tmp_path) -> None:
    if not s3_server.buildable():
        pytest.skip("needs Go, to compile an S3 server")
    with s3_server.serving(tmp_path, free_ports(1)[0]) as s3:
        s3.create_locked_bucket("locked")
        store = open_url(f"s3://locked/archive?endpoint={s3.url}", s3.environment)
        await fill(store)
        assert await keep_last_base(store) == Pruned(11, "")
        assert (await load_catalog(store)).timelines[0].objects == [BASES[-1], *CHUNKS[8:]]
        versions = s3.request("GET", "/locked?versions=")
        assert (versions.count("<Version>"), versions.count("<DeleteMarker>")) == (len(BASES) + len(CHUNKS), 11)
