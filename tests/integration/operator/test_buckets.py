"""Backups in a real S3 server: Object Lock, restricted credentials, missing features, errors and long listings."""

import asyncio
import itertools
import json
from collections.abc import AsyncIterator, Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import obstore
import pytest
from aiohttp import web
from tests.e2e.cluster import until
from tests.operator.backups.store_support import Members
from tests.s3 import server
from tests.s3.proxy import Rule, proxying
from tests.support.process_cluster import free_ports

from oarlock.object_store.bucket import PAGE_KEYS
from oarlock.object_store.interface import PART_BYTES, BackupStore, ChecksumsRejected, ObjectExists, StoreError
from oarlock.object_store.s3_client import BucketSettings, create_s3_client
from oarlock_operator.api.destination import Destination, S3Destination
from oarlock_operator.backups.job_protocol import MANIFEST, BackupManifest, BackupOwner, JobOrder
from oarlock_operator.backups.worker import listing, stored_backups
from oarlock_operator.backups.worker.run_backup import take_backup
from oarlock_operator.backups.worker.stores import open_store
from oarlock_operator.state.observed import Endpoint

pytestmark = pytest.mark.long

DIRECTORY = "demo/20260101T000000Z-01234567"
OWNER = BackupOwner(namespace="prod", cluster="demo", backup="one")
ORDER = JobOrder(action="take", uid="uid", cluster="demo", destination=Destination(), directory=DIRECTORY, owner=OWNER)
READ = ("s3:ListBucket", "s3:GetObject")
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[server.Server]:
    if not server.buildable():
        pytest.skip("needs Go, to compile an S3 server")
    with server.serving(tmp_path_factory.mktemp("s3"), free_ports(1)[0]) as running:
        yield running


@pytest.fixture
def bucket(s3: server.Server, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setenv("NO_PROXY", "*")
    name = f"bucket-{next(NUMBERS)}"
    s3.request("PUT", f"/{name}")
    return name


def opened(
    s3: server.Server, bucket: str, keys: Any = None, directory: str = DIRECTORY, **destination: Any
) -> BackupStore:
    where = {"bucket": bucket, "prefix": "raft", "endpoint": s3.url, **destination}
    return open_store(Destination.model_validate({"s3": where}), directory, keys or s3.environment)


async def taken(kept: BackupStore) -> BackupManifest:
    endpoints = [Endpoint(ip, "token") for ip in "abc"]
    return await take_backup(ORDER, endpoints, Members(), kept, lambda: datetime.now(UTC), lambda *_: None)  # type: ignore[arg-type]


def has_checksum(request: web.BaseRequest) -> bool:
    return any(name.lower().startswith(("x-amz-checksum-", "content-md5")) for name in request.headers)


@pytest.mark.usefixtures("bucket")
async def test_backup_succeeds_in_a_bucket_with_object_lock(s3: server.Server) -> None:
    """Amazon requires a checksum on every part, which the proxy enforces."""
    s3.create_locked_bucket("locked")
    required = (400, "InvalidRequest", "Content-MD5 OR x-amz-checksum- HTTP header is required")
    async with proxying(s3.url, lambda one: required if one.method == "PUT" and not has_checksum(one) else None) as url:
        with pytest.raises(StoreError, match=r"InvalidRequest \(HTTP 400\): Content-MD5 OR"):
            await taken(opened(s3, "locked", endpoint=url, checksums=False))
        kept = opened(s3, "locked", endpoint=url)
        one = await taken(kept)
        assert await stored_backups.find_manifest(kept) == one
        assert "<DeleteMarker>" not in s3.request("GET", "/locked?versions=")
        await stored_backups.delete_backup(ORDER, kept)
        assert await kept.names() == []
    assert one.file in s3.request("GET", "/locked?versions="), "the locked version remains"


@pytest.mark.parametrize("method", ["POST", "PUT"])
async def test_backup_succeeds_in_a_store_without_checksums(s3: server.Server, bucket: str, method: str) -> None:
    unsupported = (400, "InvalidRequest", "Unsupported header 'x-amz-checksum-sha256' received for this API call.")
    async with proxying(s3.url, lambda one: unsupported if one.method == method and has_checksum(one) else None) as url:
        assert await taken(opened(s3, bucket, endpoint=url)) == await stored_backups.find_manifest(opened(s3, bucket))


async def test_all_subdirectories_stop_sending_rejected_checksums(s3: server.Server, bucket: str) -> None:
    unsupported = (400, "InvalidRequest", "Checksums are not supported.")
    async with proxying(s3.url, lambda one: unsupported if has_checksum(one) else None) as url:
        store = opened(s3, bucket, endpoint=url)
        with pytest.raises(ChecksumsRejected):
            await store.below("log").create("chunk", b"data")
        await store.below("log").create("chunk", b"data")
        assert await store.names() == ["log/chunk"]


@pytest.mark.parametrize("status", [400, 501])
async def test_backup_succeeds_in_a_store_without_conditional_writes(
    s3: server.Server, bucket: str, status: int
) -> None:
    unsupported = (status, "NotImplemented", "A header you provided implies functionality that is not implemented")
    async with proxying(s3.url, lambda one: unsupported if "If-None-Match" in one.headers else None) as url:
        kept = opened(s3, bucket, endpoint=url)
        one = await taken(kept)
        with pytest.raises(ObjectExists):
            await kept.create(MANIFEST, b"other")
        assert await stored_backups.find_manifest(kept) == one


async def test_the_documented_permissions_are_enough(s3: server.Server, bucket: str) -> None:
    leftover = stored_backups.snapshot_name(ORDER)
    await opened(s3, bucket).create(leftover, b"from an attempt that was killed")
    writer = opened(s3, bucket, s3.user("writer", bucket, *READ, "s3:PutObject"))
    one = await taken(writer)
    with pytest.raises(StoreError, match=r"DELETE failed with AccessDenied \(HTTP 403\)"):
        await stored_backups.delete_backup(ORDER, writer)
    assert await writer.names() == sorted([leftover, one.file, MANIFEST])

    reader = opened(s3, bucket, s3.user("reader", bucket, *READ), directory="")
    assert [(entry.directory, entry.taken) for entry in await listing.list_entries(reader)] == [(DIRECTORY, one)]
    found = await stored_backups.find_backup(ORDER.model_copy(update={"directory": ""}), reader)
    assert (found.location, found.taken) == (f"s3://{bucket}/raft/{DIRECTORY}", one)

    deleter = opened(s3, bucket, s3.user("deleter", bucket, *READ, "s3:DeleteObject"))
    await stored_backups.delete_backup(ORDER, deleter)
    assert await deleter.names() == []


async def test_errors_show_the_code_and_message(s3: server.Server, bucket: str) -> None:
    wrong = {**s3.environment, "AWS_SECRET_ACCESS_KEY": "wrong"}
    for kept, expected in (
        (opened(s3, "missing"), r"NoSuchBucket \(HTTP 404\): The specified bucket does not exist\.$"),
        (opened(s3, bucket, wrong), r"SignatureDoesNotMatch \(HTTP 403\): The request signature"),
        (opened(s3, bucket, {**s3.environment, "AWS_ACCESS_KEY_ID": "nobody"}), r"InvalidAccessKeyId \(HTTP 403\)"),
    ):
        for attempt in (taken, listing.list_entries, lambda one: stored_backups.find_backup(ORDER, one)):
            with pytest.raises(StoreError, match=expected):
                await attempt(kept)


async def test_a_failed_connection_shows_its_cause(s3: server.Server, bucket: str) -> None:
    with pytest.raises(StoreError, match="Connection refused"):
        await opened(s3, bucket, endpoint=f"http://127.0.0.1:{free_ports(1)[0]}").size(MANIFEST)


async def test_a_newline_after_a_key_is_ignored(
    s3: server.Server, bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = {name: f"{value}\n" for name, value in s3.environment.items()}
    for name, value in keys.items():
        monkeypatch.setenv(name, value)
    assert await opened(s3, bucket, keys).names() == []


async def test_a_cancelled_upload_is_aborted(s3: server.Server, bucket: str) -> None:
    """SIGTERM cancels the Job's task, here while the member sends nothing."""

    async def chunks() -> AsyncIterator[bytes]:
        yield bytes(PART_BYTES + 1)
        await asyncio.Event().wait()

    upload = asyncio.create_task(opened(s3, bucket).write("a.snapshot", chunks(), 2 * PART_BYTES))
    await asyncio.to_thread(until, "the first part is stored", lambda: any((s3.objects / bucket).rglob("1")), 60, 0.05)
    assert "<Upload>" in s3.request("GET", f"/{bucket}?uploads=")
    upload.cancel()
    with pytest.raises(asyncio.CancelledError):
        await upload
    assert "<Upload>" not in s3.request("GET", f"/{bucket}?uploads=")
    assert await opened(s3, bucket).names() == []


async def test_a_listing_has_more_than_one_page(s3: server.Server, bucket: str) -> None:
    one = await taken(opened(s3, bucket))
    for number in range(600):  # two objects each, and a page has 1000
        directory = s3.objects / bucket / f"raft/demo/{number:04}"
        directory.mkdir()
        (directory / one.file).write_bytes(b"x")
        (directory / MANIFEST).write_text(json.dumps(one.model_dump() | {"size_bytes": 1}))
    await opened(s3, bucket, directory="demo/empty").create(MANIFEST, b"")
    assert await opened(s3, bucket, directory="demo/empty").size(MANIFEST) == 0
    entries = await listing.list_entries(opened(s3, bucket, directory="", prefix=""))
    assert [entry.state for entry in entries] == ["Complete"] * 601
    assert entries[-1].directory == f"raft/{DIRECTORY}"


@pytest.mark.parametrize(
    "name", ["AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_FULL_URI"]
)
def test_incomplete_identity_settings_are_rejected(name: str) -> None:
    """No client is created, so none can fall back to the Node's identity."""
    with pytest.raises(StoreError, match=r"no credentials.*Amazon EKS"):
        open_store(Destination(s3=S3Destination(bucket="backups", endpoint="http://127.0.0.1:1")), "", {name: "set"})


@pytest.mark.parametrize(
    "identity",
    [
        {"AWS_WEB_IDENTITY_TOKEN_FILE": "/token", "AWS_ROLE_ARN": "role"},
        {
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": "http://127.0.0.1:1",
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": "/token",
        },
    ],
)
def test_a_complete_identity_configures_the_client(identity: dict[str, str]) -> None:
    """The client sends no request."""
    made = create_s3_client(BucketSettings(bucket="backups", endpoint="http://127.0.0.1:1"), identity)
    assert set(identity.values()) <= set(made.config.values())


@pytest.mark.parametrize(("hosted", "url"), [(False, "s3.invalid/backups/a?"), (True, "backups.s3.invalid/a?")])
def test_the_bucket_is_in_the_path_or_the_host_name(s3: server.Server, hosted: bool, url: str) -> None:
    """Signing a URL sends no request."""
    made = create_s3_client(
        BucketSettings(bucket="backups", endpoint="https://s3.invalid", virtual_hosted_style=hosted), s3.environment
    )
    assert obstore.sign(made, "GET", "a", timedelta(minutes=1)).startswith(f"https://{url}")


def archived(part: str) -> Rule:
    """Rejects reads of the objects with this text in their name, as Amazon does for Glacier storage classes."""
    error = (403, "InvalidObjectState", "The operation is not valid for the object's storage class")
    return lambda request: error if request.method == "GET" and part in request.path else None


async def test_an_archived_snapshot_is_noticed_before_a_restore(s3: server.Server, bucket: str) -> None:
    """`kubectl raft restore` lists the backup's own directory before it deletes the old cluster."""
    await taken(opened(s3, bucket))
    assert [one.state for one in await listing.list_entries(opened(s3, bucket))] == ["Complete"]
    async with proxying(s3.url, archived(".snapshot")) as url:
        (entry,) = await listing.list_entries(opened(s3, bucket, endpoint=url))
    assert entry.state == "Unreadable"
    assert "InvalidObjectState" in entry.problem


async def test_an_archived_backup_does_not_block_a_backup_of_another_name(s3: server.Server, bucket: str) -> None:
    await taken(opened(s3, bucket))
    same = ORDER.model_copy(update={"action": "find", "directory": ""})
    other = same.model_copy(update={"owner": OWNER.model_copy(update={"backup": "two"})})
    copied = same.model_copy(update={"owner": OWNER.model_copy(update={"namespace": "copy"}), "any_namespace": True})
    async with proxying(s3.url, archived(DIRECTORY)) as url:
        kept = opened(s3, bucket, directory="", endpoint=url)
        assert (await stored_backups.find_backup(other, kept)).not_found
        for order in (same, copied):
            with pytest.raises(StoreError, match="InvalidObjectState"):
                await stored_backups.find_backup(order, kept)


async def test_an_archived_backup_is_deleted_by_its_owner_only(s3: server.Server, bucket: str) -> None:
    await taken(opened(s3, bucket))
    copied = ORDER.model_copy(update={"owner": OWNER.model_copy(update={"namespace": "copy"})})
    async with proxying(s3.url, archived(DIRECTORY)) as url:
        kept = opened(s3, bucket, endpoint=url)
        with pytest.raises(stored_backups.AttemptFailed, match="a different RaftBackup's snapshot"):
            await stored_backups.delete_backup(copied, kept)
        assert len(await kept.names()) == 2
        await stored_backups.delete_backup(ORDER, kept)
        assert await kept.names() == []


async def test_an_archived_backup_of_a_release_blocks_no_lookup(s3: server.Server, bucket: str) -> None:
    await taken(opened(s3, bucket))
    newer = "demo/20260202T000000Z-89abcdef"
    for name in (MANIFEST, "0123456789abcdef.snapshot"):
        await opened(s3, bucket, directory=newer).create(name, b"archived")
    order = ORDER.model_copy(update={"action": "find", "directory": "", "any_namespace": True})
    async with proxying(s3.url, archived(newer)) as url:
        assert (
            await stored_backups.find_backup(order, opened(s3, bucket, directory="", endpoint=url))
        ).directory == DIRECTORY


async def test_a_listing_that_an_old_store_cuts_short_is_an_error(s3: server.Server, bucket: str) -> None:
    writer, kept = (
        create_s3_client(BucketSettings(bucket=bucket, endpoint=s3.url), s3.environment),
        opened(s3, bucket, directory=""),
    )
    for number in range(PAGE_KEYS):
        await obstore.put_async(writer, f"raft/{number:04}/{MANIFEST}", b"{}")
    assert len(await kept.names()) == len(await kept.directories()) == PAGE_KEYS
    await obstore.put_async(writer, f"raft/newest/{MANIFEST}", b"{}")
    async with proxying(s3.url, lambda _: None, old_listings=True) as url:
        old = opened(s3, bucket, directory="", endpoint=url)
        assert await old.below("newest").names() == [MANIFEST]
        for listed in (old.names, old.directories):
            with pytest.raises(StoreError, match="does not support ListObjectsV2"):
                await listed()


@pytest.mark.parametrize("name", ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN"])
async def test_a_control_character_in_a_key_is_reported(s3: server.Server, bucket: str, name: str) -> None:
    with pytest.raises(StoreError, match=f"{name} contains a line break"):
        await opened(s3, bucket, {**s3.environment, name: "first\nsecond"}).names()


@pytest.mark.parametrize("locked", [MANIFEST, "a.snapshot"])
async def test_a_locked_file_protects_the_others_only_if_it_is_the_manifest(
    s3: server.Server, bucket: str, locked: str
) -> None:
    def rule(request: web.BaseRequest) -> tuple[int, str, str] | None:
        return (403, "AccessDenied", "Locked.") if request.method == "DELETE" and locked in request.path else None

    async with proxying(s3.url, rule) as url:
        kept = opened(s3, bucket, endpoint=url)
        await taken(kept)
        await kept.create("a.snapshot", b"leftover")
        await kept.create("z.snapshot", b"leftover")
        before = await kept.names()
        with pytest.raises(StoreError, match="Locked"):
            await stored_backups.delete_backup(ORDER, kept)
        assert await kept.names() == (before if locked == MANIFEST else [locked])
