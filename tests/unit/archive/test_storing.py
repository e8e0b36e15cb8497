"""An object counts as stored only if all of it is in the store. Rule 54 (archives)."""

import errno
import io
import random

import pyrage
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from tests.support.state_machine_driver import disk_full

from oarlock.archive.encryption import decrypt, encrypt
from oarlock.archive.objects import create_object
from oarlock.archive.writing.ownership import claim
from oarlock.base import system
from oarlock.object_store.folder import Folder
from oarlock.object_store.interface import ObjectExists, StoreError
from oarlock.object_store.urls import open_url

IDENTITY = pyrage.x25519.Identity.generate()
KEYS = [str(IDENTITY.to_public())]
PLAIN = random.Random(0).randbytes(2 * 65536 + 7000)


class ConflictingS3:
    """Answers the first PUT with 409. If there is a `rival`, its data is stored instead."""

    def __init__(self):
        self.objects, self.rival, self._has_conflict = {}, None, True

    async def respond(self, request):
        def error(status, code):
            return web.Response(status=status, text=f"<Error><Code>{code}</Code></Error>")

        if "list-type" in request.query:
            return web.Response(text="<ListBucketResult></ListBucketResult>")
        if request.method == "PUT":
            data = await request.read()
            if self._has_conflict:
                self._has_conflict = False
                self.objects |= {request.path: self.rival} if self.rival else {}
                return error(409, "ConditionalRequestConflict")
            self.objects[request.path] = data
            return web.Response(headers={"ETag": '"1"'})
        if (data := self.objects.get(request.path)) is None:
            return error(404, "NoSuchKey")
        part = data[request.http_range]
        return web.Response(status=206, body=part, headers={"Content-Range": f"bytes 0-{len(part) - 1}/{len(data)}"})


@pytest.fixture
async def s3(monkeypatch):
    monkeypatch.setenv("NO_PROXY", "*")
    service = ConflictingS3()
    async with RawTestServer(service.respond, host="127.0.0.1") as server:
        keys = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key"}
        yield service, open_url(f"s3://bucket?endpoint=http://127.0.0.1:{server.port}", keys)


@pytest.mark.parametrize(
    "store_it", [lambda store: create_object(store, "log/chunk", b"prod\n"), lambda store: claim(store, "prod")]
)
async def test_a_conflict_that_stored_nothing_is_a_failure(s3, store_it):
    service, store = s3
    with pytest.raises(StoreError, match=r"ConditionalRequestConflict \(HTTP 409\)"):
        await store_it(store)
    await store_it(store)
    assert list(service.objects.values()) == [b"prod\n"]


async def test_a_conflict_with_a_stored_object_means_that_it_exists(s3):
    service, store = s3
    service.rival = b"rival"
    with pytest.raises(ObjectExists):
        await store.create("chunk", b"data")


async def test_an_existing_file_is_not_stored_until_its_directory_is_synced(tmp_path, monkeypatch):
    def fail(path):
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(system, "sync_directory", fail)
    for _ in range(2):
        with pytest.raises(StoreError, match="Input/output error"):
            await create_object(Folder(tmp_path, "archive"), "chunk", b"data")


def encrypted():
    encrypt(io.BytesIO(PLAIN), target := io.BytesIO(), KEYS)
    return target.getvalue()


@pytest.mark.parametrize("missing_bytes", [1, 6000, 100_000])
@pytest.mark.parametrize("buffering", [-1, 0])
@pytest.mark.parametrize("decrypts", [False, True])
def test_a_full_disk_fails_encryption_and_decryption(tmp_path, decrypts, buffering, missing_bytes):
    source = io.BytesIO(encrypted() if decrypts else PLAIN)
    (tmp_path / "limit").write_bytes(PLAIN[:-missing_bytes])
    with (
        disk_full(tmp_path / "limit"),
        pytest.raises(OSError, match="File too large") as raised,
        (tmp_path / "target").open("wb", buffering=buffering) as target,
    ):
        decrypt(source, target, [IDENTITY]) if decrypts else encrypt(source, target, KEYS)
    assert raised.value.errno == errno.EFBIG


@pytest.mark.parametrize("error", [OSError(errno.EIO, "Input/output error"), KeyboardInterrupt()])
@pytest.mark.parametrize("readable_bytes", [0, 100_000])
@pytest.mark.parametrize("decrypts", [False, True])
def test_a_failed_read_is_not_taken_for_the_end_or_for_a_wrong_key(decrypts, readable_bytes, error):
    class Source(io.BytesIO):
        def read(self, size=-1):
            if self.tell() >= readable_bytes:
                raise error
            return super().read(size)

    with pytest.raises(type(error)) as raised:
        decrypt(Source(encrypted()), io.BytesIO(), [IDENTITY]) if decrypts else encrypt(
            Source(PLAIN), io.BytesIO(), KEYS
        )
    assert raised.value is error
