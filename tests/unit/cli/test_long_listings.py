"""`oarlock list` reads any number of keys in constant memory."""

import errno
import io
import json
import os
import tempfile
import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest
from tests.unit.cli.support import mocked

from oarlock.cli.kv import keys, read_ahead
from oarlock.cli.output import CommandError, Output

PAGES = 60
VALUE = "v" * 50_000
HEADERS = {"oarlock-member": "m1"}


@pytest.fixture(autouse=True)
def small_buffers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(read_ahead, "MEMORY_BYTES", 100_000)


@contextmanager
def needing_less_than(limit_bytes: int) -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < limit_bytes
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("output", Output)
def test_list_reads_all_pages_before_it_prints_without_keeping_them(
    output: Output, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    printed, client = tmp_path / "stdout", mocked(["http://a"], lambda _: httpx.Response(500))

    def respond(request: httpx.Request) -> httpx.Response:
        assert printed.stat().st_size == 0
        number = int(request.url.params.get("after", 0))
        items = [{"key": f"k{number}", "value": VALUE}, {"key_b64": "/w==", "value": "a\tb"}] if number != 5 else []
        page = {"items": items, "revision": 1, "next": f"/v1/kv?after={number + 1}" if number + 1 < PAGES else ""}
        return httpx.Response(200, headers=HEADERS, content=json.dumps(page))

    client._pools.create = lambda: httpx.MockTransport(respond)
    monkeypatch.setattr(keys, "connect", lambda *_: client)
    with printed.open("w") as stdout, monkeypatch.context() as patch, needing_less_than(PAGES * len(VALUE) // 3):
        patch.setattr("sys.stdout", stdout)
        keys.list_keys(output=output)
    lines = {
        Output.TEXT: "k%d\t%s\nbase64:/w==\ta\\tb\n",
        Output.JSON: '{"key": "k%d", "value": "%s"}\n{"key_b64": "/w==", "value": "a\\tb"}\n',
    }
    assert printed.read_text() == "".join(lines[output] % (number, VALUE) for number in range(PAGES) if number != 5)
    assert list(tmp_path.iterdir()) == [printed]


def pages(count: int) -> list[bytes]:
    return [bytes([number]) * 60_000 for number in range(count)]


@pytest.mark.parametrize(("count", "warnings"), [(0, 0), (2, 0), (9, 1)])
def test_a_listing_is_complete_without_a_temporary_directory(
    count: int, warnings: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    assert list(read_ahead.read_ahead(pages(count))) == pages(count)
    assert capsys.readouterr().err.count("Set TMPDIR") == warnings


class SmallDisk(io.BytesIO):
    def write(self, data) -> int:
        if (free := 150_000 - self.tell()) == 0:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return super().write(data[: min(free, 40_000)])


def test_a_listing_is_complete_if_the_disk_fills_up_within_a_page(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(tempfile, "TemporaryFile", lambda **_: SmallDisk())
    assert list(read_ahead.read_ahead(pages(9))) == pages(9)
    assert capsys.readouterr().err.count("No space left") == 1


def test_a_listing_fails_if_its_file_cannot_be_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "TemporaryFile", lambda **_: (tmp_path / "write-only").open("wb", buffering=0))
    with pytest.raises(CommandError, match="the listing is incomplete"):
        list(read_ahead.read_ahead(pages(9)))
