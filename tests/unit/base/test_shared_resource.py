"""A descriptor stays open while a thread uses it, and is closed afterward."""

import asyncio
import hashlib
import os
import stat
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import httpx
import pytest
from tests.support.waiting import wait_until

from oarlock.base import system
from oarlock.base.shared_resource import SharedResource
from oarlock.cli import endpoint_survey
from oarlock.embedded import discovery
from oarlock.object_store.folder import Folder
from oarlock.peers import snapshot_fetch
from oarlock.peers.snapshot_serve import send_file
from oarlock.runtime.admin import restore
from oarlock.storage.filesystem import RealFiles


class Pause:
    """Holds each thread that calls it, until the test sets `ended`."""

    def __init__(self) -> None:
        self.reached, self.ended = threading.Event(), threading.Event()

    def __call__(self, *_: object) -> None:
        self.reached.set()
        assert self.ended.wait(60)

    async def cancel(self, work: Coroutine[Any, Any, object]) -> None:
        """Cancels `work` while its thread is held. The cancellation must not wait for that thread."""
        task = asyncio.create_task(work)
        assert await asyncio.to_thread(self.reached.wait, 60)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    async def finish(self) -> None:
        self.ended.set()
        await asyncio.get_running_loop().shutdown_default_executor()


@pytest.fixture
async def pause() -> AsyncIterator[Pause]:
    yield (pause := Pause())
    pause.ended.set()


@contextmanager
def recorded(events: list[str], on_open: Callable[[], None] = lambda: None) -> Iterator[list[str]]:
    on_open()
    events.append("opened")
    yield events
    events.append("closed")


async def test_the_block_closes_an_unused_resource_and_later_calls_fail() -> None:
    events: list[str] = []
    async with SharedResource(lambda: recorded(events)) as shared:
        await shared.run(list.append, "used")
        with pytest.raises(ValueError, match="not in list"):
            await shared.run(list.index, "absent")
        assert events == ["opened", "used"]
    with pytest.raises(OSError, match="has been closed"):
        await shared.run(list.append, "late")
    assert events == ["opened", "used", "closed"]


async def test_a_resource_that_opens_after_a_cancellation_is_closed(pause: Pause) -> None:
    events: list[str] = []
    await pause.cancel(SharedResource(lambda: recorded(events, pause)).__aenter__())
    await pause.finish()
    assert events == ["opened", "closed"]


def test_the_last_of_several_threads_closes_the_resource() -> None:
    events: list[str] = []
    with SharedResource(lambda: recorded(events)) as shared:
        threads = {pause: threading.Thread(target=shared.call, args=(pause,)) for pause in (Pause(), Pause())}
        for pause, thread in threads.items():
            thread.start()
            assert pause.reached.wait(60)
    for pause, thread in threads.items():
        assert events == ["opened"]
        pause.ended.set()
        thread.join()
    assert events == ["opened", "closed"]


async def chunks() -> AsyncIterator[bytes]:
    yield b"data"


async def fetch(path: Path, stored: bytes = b"") -> None:
    async def fetch_range(*arguments: Any) -> None:
        await arguments[-1](bytearray(b"data"))

    await asyncio.to_thread(path.write_bytes, stored)
    meta = Mock(size_bytes=4, digest=hashlib.sha256(b"data").hexdigest())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(snapshot_fetch, "_fetch_range", fetch_range)
        await snapshot_fetch.fetch_file(Mock(), [Mock()], Mock(), meta, path, Mock(), Mock(), Mock())


async def serve(path: Path) -> None:
    await asyncio.to_thread(path.write_bytes, b"data")
    await send_file(path, "digest", None, None, [], AsyncMock(), asyncio.Future(), 4, Mock())


async def upload(path: Path) -> None:
    await restore._write(Mock(directory=Mock(files=RealFiles(), path=path.parent)), chunks())


async def store(path: Path) -> None:
    await Folder(path, "folder").write("name", chunks(), 4)


@pytest.mark.parametrize(
    ("work", "owner", "name"),
    [
        pytest.param(fetch, os, "pwrite", id="writing a snapshot"),
        pytest.param(lambda path: fetch(path, b"data"), os, "pread", id="hashing a snapshot"),
        pytest.param(serve, os, "pread", id="serving a snapshot"),
        pytest.param(upload, RealFiles, "write", id="receiving a backup"),
        pytest.param(store, system, "sync", id="syncing an object"),
    ],
)
async def test_a_canceled_transfer_keeps_its_descriptor_until_its_thread_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pause: Pause, work: Any, owner: Any, name: str
) -> None:
    real, used = getattr(owner, name), []

    def paused(descriptor: int, *arguments: object) -> object:
        if stat.S_ISREG((status := os.fstat(descriptor)).st_mode):
            used.append((descriptor, status))
            pause()
        return real(descriptor, *arguments)

    monkeypatch.setattr(owner, name, staticmethod(paused))
    await pause.cancel(work(tmp_path / "file"))
    ((descriptor, before),) = used
    assert os.path.samestat(os.fstat(descriptor), before)
    await pause.finish()
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(descriptor)


async def test_a_canceled_fetch_stops_hashing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pause: Pause) -> None:
    path, size = tmp_path / "file", 1 << 30
    path.touch()
    os.truncate(path, size)
    monkeypatch.setattr(os, "pread", read := Mock(side_effect=lambda *_: pause() or b""))
    meta = Mock(size_bytes=size)
    await pause.cancel(snapshot_fetch.fetch_file(Mock(), [], Mock(), meta, path, Mock(), Mock(), Mock()))
    await pause.finish()
    assert sum(call.args[1] for call in read.call_args_list) <= 32 << 20


def paused_client(pause: Pause) -> httpx.Client:
    return httpx.Client(transport=httpx.MockTransport(lambda _: pause() or httpx.Response(503)))


async def test_a_canceled_join_keeps_its_client_until_the_request_ends(
    monkeypatch: pytest.MonkeyPatch, pause: Pause
) -> None:
    client = paused_client(pause)
    monkeypatch.setattr(discovery, "_http_client", lambda *_: client)
    node = Mock(loop=asyncio.get_running_loop(), settings=Mock(peer_url="http://127.0.0.1:1"))
    await pause.cancel(discovery.Discovery([], threading.Event(), bootstrap=False).join(node))
    assert not client.is_closed
    await pause.finish()
    assert client.is_closed


def test_a_survey_keeps_its_client_until_a_late_request_ends() -> None:
    client = paused_client(pause := Pause())
    assert endpoint_survey.survey(lambda: client, ["http://127.0.0.1:1", "http://127.0.0.1:2"], "/") == {}
    assert (pause.reached.is_set(), client.is_closed) == (True, False)
    pause.ended.set()
    wait_until(lambda: client.is_closed)
