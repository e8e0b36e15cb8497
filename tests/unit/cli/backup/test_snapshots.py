"""`oarlock snapshot save`: what a target becomes, and what it stays when something fails."""

import base64
import hashlib
import os
import resource
import signal
import stat
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import httpx
import pytest
from tests.support.backup_files import damaged_backup, intact_backup, newer_backup
from typer.testing import CliRunner, Result

from oarlock.base import system
from oarlock.cli.app import build_app
from oarlock.cli.backup import download_target
from oarlock.cli.output import FAILED, USAGE

Chunks = Callable[[], Iterator[bytes]]


class Members:
    """Behind a mock transport: `a` refuses, `b` sends `chunks` with the digest of `state`. `asked` is who was asked."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.status: dict[str, int] = {}
        self.timeout_seconds = 0.0
        self.state = intact_backup()
        self.chunks: Chunks = lambda: iter([self.state[:1000], self.state[1000:]])

    def respond(self, request: httpx.Request) -> httpx.Response:
        if request.url.path == "/v1/status":
            return httpx.Response(200, json=self.status)
        self.timeout_seconds = request.extensions["timeout"]["read"]
        self.asked.append(request.url.host)
        if request.url.host == "a":
            problem = {"status": 503, "code": "removed", "detail": "a sentence", "outcome": "not_applied"}
            return httpx.Response(503, json={**problem, "title": "T", "retryable": True})
        digest = base64.b64encode(hashlib.sha256(self.state).digest()).decode()
        headers = {"repr-digest": f"sha-256=:{digest}:", "oarlock-snapshot-index": "7", "oarlock-member": "b"}
        return httpx.Response(200, content=self.chunks(), headers=headers)


@pytest.fixture
def members(monkeypatch: pytest.MonkeyPatch) -> Members:
    made = Members()
    transport = httpx.MockTransport(made.respond)
    monkeypatch.setattr("oarlock.client.pools.Pools.borrow", lambda _: transport)
    return made


def save(file: Path | str, *options: str) -> Result:
    result = CliRunner().invoke(build_app(), ["snapshot", "save", str(file), "-e", "http://a,http://b", *options])
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def test_new_backup_file_is_accessible_only_to_its_owner(members: Members, tmp_path: Path) -> None:
    before = os.umask(0)
    try:
        assert save(tmp_path / "backup").exit_code == 0
    finally:
        os.umask(before)
    assert (tmp_path / "backup").read_bytes() == intact_backup()
    assert mode(tmp_path / "backup") == 0o600
    assert members.asked == ["a", "b"]


@pytest.mark.parametrize("header", [b"age-encryption.org/v1\n", b"-----BEGIN AGE ENCRYPTED FILE-----\r\n"])
def test_encrypted_file_is_not_replaced(header: bytes, members: Members, tmp_path: Path) -> None:
    (path := tmp_path / "backup").write_bytes(header)
    result = save(path)
    assert (result.exit_code, "is encrypted" in result.output, path.read_bytes()) == (FAILED, True, header)


@pytest.mark.parametrize("before", [0o640, 0o644])
def test_replaced_backup_file_keeps_its_mode_except_for_other_users(
    before: int, members: Members, tmp_path: Path
) -> None:
    path = tmp_path / "backup"
    path.write_bytes(b"old")
    path.chmod(before)
    assert save(path).exit_code == 0
    assert (path.read_bytes(), mode(path)) == (intact_backup(), 0o640)


def test_large_file_goes_to_disk_in_steps_before_its_final_sync(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    step, start_writeback, sizes = download_target.WRITEBACK_BYTES, system.start_writeback, []

    def record(handle: int, length: int, offset: int) -> None:
        sizes.append(os.fstat(handle).st_size)
        start_writeback(handle, length, offset)

    monkeypatch.setattr(system, "start_writeback", record)
    chunks = [os.urandom(step // 2) for _ in range(7)]
    with download_target.open_target(str(tmp_path / "backup")) as out:
        for chunk in chunks:
            out.write(chunk)
            out.flush()
    assert sizes == [step, 2 * step, 3 * step]
    assert (tmp_path / "backup").read_bytes() == b"".join(chunks)


@pytest.mark.parametrize("there", [True, False])
def test_link_stays_and_its_target_is_replaced(there: bool, members: Members, tmp_path: Path) -> None:
    (tmp_path / "disk").mkdir()
    backup, link = tmp_path / "disk/backup", tmp_path / "latest"
    if there:
        backup.write_bytes(b"old")
    link.symlink_to("disk/backup")
    assert save(link).exit_code == 0
    assert os.readlink(link) == "disk/backup"
    assert backup.read_bytes() == intact_backup()


def damaged() -> Iterator[bytes]:
    yield intact_backup()[:-1] + b"?"


def broken() -> Iterator[bytes]:
    yield intact_backup()[:1000]
    raise httpx.RemoteProtocolError("peer closed connection")


def interrupted() -> Iterator[bytes]:
    yield intact_backup()[:1000]
    raise KeyboardInterrupt


def terminated() -> Iterator[bytes]:
    yield intact_backup()[:1000]
    os.kill(os.getpid(), signal.SIGTERM)
    yield intact_backup()[1000:]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("chunks", "code", "sentence"),
    [
        (damaged, FAILED, "does not match its digest"),
        (broken, FAILED, "is incomplete"),
        (interrupted, 128 + signal.SIGINT, ""),
        (terminated, 128 + signal.SIGTERM, ""),
    ],
)
def test_previous_backup_survives_a_failed_or_interrupted_download(
    chunks: Chunks, code: int, sentence: str, members: Members, tmp_path: Path
) -> None:
    members.chunks = chunks
    path, link = tmp_path / "backup", tmp_path / "latest"
    path.write_bytes(b"old")
    link.symlink_to(path)
    result = save(link)
    assert result.exit_code == code
    assert sentence in result.stderr
    assert path.read_bytes() == b"old"
    assert sorted(tmp_path.iterdir()) == [path, link]
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL


def test_previous_backup_survives_a_write_error(members: Members, tmp_path: Path) -> None:
    path = tmp_path / "backup"
    path.write_bytes(b"old")
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (len(intact_backup()) // 2, hard))
    try:
        result = save(path)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
    assert result.exit_code == FAILED
    assert f"{path} cannot be written: File too large" in result.stderr
    assert path.read_bytes() == b"old"
    assert list(tmp_path.iterdir()) == [path]


@pytest.mark.parametrize(("extra", "code"), [(b"", 0), (b"?", FAILED)])
def test_backup_can_be_written_to_a_named_pipe(extra: bytes, code: int, members: Members, tmp_path: Path) -> None:
    """What went into it cannot be taken back: the exit code says whether it is good."""
    pipe, sent = tmp_path / "pipe", intact_backup() + extra
    os.mkfifo(pipe)
    got: list[bytes] = []
    with open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb") as end:
        os.set_blocking(end.fileno(), True)
        reader = threading.Thread(target=lambda: got.append(end.read()))

        def chunks() -> Iterator[bytes]:
            reader.start()  # the command has opened the pipe: no end is read before there is a beginning
            yield sent

        members.chunks = chunks
        result = save(pipe)
        reader.join(20)
    assert (result.exit_code, got) == (code, [sent])
    assert pipe.is_fifo()


def test_named_pipe_without_a_reader_is_reported(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(download_target, "READER_SECONDS", 0.0)
    os.mkfifo(tmp_path / "pipe")
    result = save(tmp_path / "pipe")
    assert (result.exit_code, members.asked) == (FAILED, [])
    assert "without a reader" in result.stderr


NEEDS_PROC = pytest.mark.skipif(not os.path.exists("/proc/self"), reason="needs /proc")


# The test avoids /dev/stdout, because a faulty command that runs as root would replace it.
@pytest.mark.parametrize("name", ["-", pytest.param("/proc/self/fd/1", marks=NEEDS_PROC)])
def test_stdout_contains_only_the_snapshot(
    name: str, members: Members, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    result = save(name)
    assert result.exit_code == 0
    assert capfdbinary.readouterr().out == intact_backup()
    assert f"saved {len(intact_backup())} bytes" in result.stderr
    assert "unchecked" not in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "code", "sentence"),
    [
        ("", FAILED, "is a directory"),
        ("absent/backup", FAILED, "absent: No such file or directory"),
        ("file/backup", FAILED, "Not a directory"),
        ("absent/", USAGE, "is not a file name"),
        ("loop", FAILED, "Too many levels of symbolic links"),
        pytest.param("/proc/self/backup", FAILED, "a file cannot be created in", marks=NEEDS_PROC),
    ],
)
def test_unwritable_target_is_rejected_before_any_request(
    name: str, code: int, sentence: str, members: Members, tmp_path: Path
) -> None:
    (tmp_path / "file").touch()
    (tmp_path / "loop").symlink_to("loop")
    result = save(os.path.join(tmp_path, name) if name else tmp_path)
    assert (result.exit_code, members.asked) == (code, [])
    assert sentence in result.stderr


def test_backup_is_not_written_to_a_terminal(members: Members) -> None:
    controller, terminal = os.openpty()
    try:
        assert save(os.ttyname(terminal)).exit_code == USAGE
    finally:
        os.close(controller)
        os.close(terminal)
    assert members.asked == []


@pytest.fixture
def pipe() -> Iterator[str]:
    """Yields the name of a pipe whose content is read and discarded."""
    reading, writing = os.pipe()
    with open(reading, "rb") as end:
        reader = threading.Thread(target=end.read)
        reader.start()
        yield f"/dev/fd/{writing}"
        os.close(writing)
        reader.join()


def test_snapshot_that_a_restore_would_reject_replaces_nothing(members: Members, pipe: str, tmp_path: Path) -> None:
    members.state, path = damaged_backup(), tmp_path / "backup"
    path.write_bytes(b"old")
    for target in (path, pipe):
        result = save(target, "--scratch-dir", str(tmp_path))
        assert (result.exit_code, "cannot be restored" in result.stderr) == (FAILED, True)
    assert (list(tmp_path.iterdir()), path.read_bytes()) == ([path], b"old")


def test_snapshot_in_a_newer_format_is_kept_as_unchecked(members: Members, tmp_path: Path) -> None:
    members.state = newer_backup()
    result = save(tmp_path / "backup")
    assert (result.exit_code, (tmp_path / "backup").read_bytes()) == (0, members.state)
    assert "unchecked: the state has format 9" in result.stderr


def test_stream_without_scratch_space_is_complete_but_unchecked(members: Members, pipe: str, tmp_path: Path) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (len(members.state) // 2, hard))
    try:
        result = save(pipe, "--scratch-dir", str(tmp_path))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
    assert (result.exit_code, list(tmp_path.iterdir())) == (0, [])
    assert f"saved {len(members.state)} bytes" in result.stderr
    assert "unchecked: its temporary copy cannot be written" in result.stderr


@pytest.mark.parametrize(("status", "seconds"), [({}, 300), ({"state_bytes": 50 << 30}, 25_900)])
def test_timeout_grows_with_the_store(members: Members, tmp_path: Path, status: dict[str, int], seconds: int) -> None:
    members.status = status
    assert save(tmp_path / "backup").exit_code == 0
    assert members.timeout_seconds == seconds
