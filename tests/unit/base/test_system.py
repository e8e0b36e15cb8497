"""`oarlock.base.system` falls back when a call is missing or unsupported, and never when the disk fails."""

import ast
import ctypes
import errno
import fcntl
import os
import resource
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from tests import macos

from oarlock.base import system
from oarlock.cli.backup import download_target
from oarlock.storage.filesystem import RealFiles, replace_file

ROOT = Path(__file__).parents[3]
DSYNC, FULLFSYNC = 2, 51
UNSUPPORTED = [errno.ENOSYS, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY]


def failing(code: int) -> Callable[..., Any]:
    def fail(*_: object) -> None:
        raise OSError(code, os.strerror(code))

    return fail


class Kernel:
    """Records write and sync calls, and fails those named in `errors`. It cuts every write after three bytes."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.calls: list[str] = []
        self.errors: dict[str, Exception] = {}
        self._monkeypatch, self._pwrite = monkeypatch, os.pwrite
        monkeypatch.setattr(system, "_RWF_DSYNC", DSYNC)
        monkeypatch.setattr(os, "pwritev", self._pwritev)
        monkeypatch.setattr(os, "pwrite", lambda *arguments: self._write("pwrite", *arguments))
        monkeypatch.setattr(os, "fsync", lambda _: self._call("fsync"))
        monkeypatch.setattr(os, "fdatasync", lambda _: self._call("fdatasync"), raising=False)
        monkeypatch.delattr(fcntl, "F_FULLFSYNC", raising=False)

    def add_full_sync(self) -> None:
        self._monkeypatch.setattr(system, "_RWF_DSYNC", 0)
        self._monkeypatch.setattr(fcntl, "F_FULLFSYNC", FULLFSYNC, raising=False)
        self._monkeypatch.setattr(fcntl, "fcntl", lambda _, command: self._call({FULLFSYNC: "full"}[command]))

    def _call(self, name: str) -> None:
        self.calls.append(name)
        if name in self.errors:
            raise self.errors[name]

    def _write(self, name: str, handle: int, data: bytes, offset: int) -> int:
        self._call(name)
        return self._pwrite(handle, data[:3], offset)

    def _pwritev(self, handle: int, buffers: list[bytes], offset: int, flags: int) -> int:
        return self._write({0: "pwritev", DSYNC: "dsync"}[flags], handle, b"".join(buffers), offset)


@pytest.fixture
def kernel(monkeypatch: pytest.MonkeyPatch) -> Kernel:
    return Kernel(monkeypatch)


@pytest.fixture
def handle(tmp_path: Path) -> Iterator[int]:
    with (tmp_path / "file").open("w+b") as file:
        yield file.fileno()


def append(handle: int) -> None:
    system.write_durably(handle, [b"01", b"234"], 1)
    assert os.pread(handle, 100, 0) == b"\x0001234"


def test_durable_write_needs_no_separate_sync_with_rwf_dsync(kernel: Kernel, handle: int) -> None:
    append(handle)
    assert kernel.calls == ["dsync", "dsync"]


@pytest.mark.parametrize("error", [*(OSError(code, "") for code in [*UNSUPPORTED, errno.EPERM]), NotImplementedError()])
def test_durable_write_syncs_if_rwf_dsync_is_rejected(kernel: Kernel, handle: int, error: Exception) -> None:
    kernel.errors["dsync"] = error
    append(handle)
    assert kernel.calls == ["dsync", "pwritev", "pwritev", "fdatasync"]


def test_durable_write_works_if_all_optional_calls_are_rejected(kernel: Kernel, handle: int) -> None:
    kernel.errors = dict.fromkeys(("dsync", "pwritev", "fdatasync"), OSError(errno.ENOSYS, ""))
    append(handle)
    assert kernel.calls == ["dsync", "pwritev", "pwrite", "pwrite", "fdatasync", "fsync"]


def test_durable_write_works_if_all_optional_calls_are_missing(
    kernel: Kernel, handle: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(system, "_RWF_DSYNC", 0)
    monkeypatch.setattr(system, "_HAS_PWRITEV", False)
    monkeypatch.delattr(os, "fdatasync")
    append(handle)
    assert kernel.calls == ["pwrite", "pwrite", "fsync"]


def test_durable_write_of_many_buffers_is_synced_once(kernel: Kernel, handle: int) -> None:
    system.write_durably(handle, [b"x"] * (system.MAX_BUFFERS + 1), 0)
    assert os.pread(handle, 1000, 0) == b"x" * (system.MAX_BUFFERS + 1)
    assert [call for call in kernel.calls if call != "pwritev"] == kernel.calls[-1:] == ["fdatasync"]


def test_full_sync_is_preferred_to_fdatasync(kernel: Kernel, handle: int) -> None:
    kernel.add_full_sync()
    append(handle)
    assert kernel.calls == ["pwritev", "pwritev", "full"]


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC, errno.EDQUOT, errno.ENOMEM])
@pytest.mark.parametrize("call", ["dsync", "pwritev", "fdatasync", "full"])
def test_disk_error_is_raised_without_a_fallback(kernel: Kernel, handle: int, call: str, code: int) -> None:
    if call == "full":
        kernel.add_full_sync()
    kernel.errors = {"dsync": OSError(errno.EOPNOTSUPP, ""), call: OSError(code, "the disk failed")}
    with pytest.raises(OSError, match="the disk failed"):
        append(handle)
    assert kernel.calls[kernel.calls.index(call) :] == [call]


@pytest.mark.parametrize("code", UNSUPPORTED)
def test_member_fails_if_full_sync_is_rejected(kernel: Kernel, handle: int, code: int) -> None:
    kernel.add_full_sync()
    kernel.errors["full"] = OSError(code, "")
    with pytest.raises(OSError, match="use a local disk"):
        RealFiles().sync(handle)


def test_replaced_files_and_downloads_use_full_sync_for_file_and_directory(kernel: Kernel, tmp_path: Path) -> None:
    kernel.add_full_sync()
    replace_file(RealFiles(), tmp_path / "identity", b"id")
    with download_target.open_target(str(tmp_path / "download")) as out:
        out.write(b"snapshot")
    assert kernel.calls == ["pwritev", "full", "full", "full", "full"]


def test_file_system_that_cannot_sync_directories_is_named_as_the_cause(kernel: Kernel, tmp_path: Path) -> None:
    kernel.errors["fsync"] = OSError(errno.EINVAL, "Invalid argument")
    with pytest.raises(OSError, match=f"cannot sync directories.*{tmp_path.name}"):
        RealFiles().sync_directory(tmp_path)


@pytest.mark.parametrize("code", [None, *UNSUPPORTED])
def test_allocation_without_fallocate_takes_real_space_and_keeps_the_contents(
    handle: int, monkeypatch: pytest.MonkeyPatch, code: int | None
) -> None:
    monkeypatch.delattr(os, "posix_fallocate", raising=False)
    if code is not None:
        monkeypatch.setattr(os, "posix_fallocate", failing(code), raising=False)
    size = (2 << 20) + 5
    os.write(handle, b"kept")
    system.allocate(handle, size)
    system.allocate(handle, 2)
    assert os.pread(handle, 2 * size, 0) == b"kept".ljust(size, b"\0")
    assert os.fstat(handle).st_blocks * 512 >= size


def test_allocation_on_a_full_disk_fails(handle: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "posix_fallocate", failing(errno.ENOSPC), raising=False)
    with pytest.raises(OSError, match="No space"):
        system.allocate(handle, 100)


def test_writeback_hint_is_ignored_if_the_c_library_cannot_be_loaded(
    handle: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ctypes, "CDLL", failing(errno.ENOSYS))
    monkeypatch.setattr(system, "_libc_function", system._libc_function.__wrapped__)  # This bypasses the cache.
    assert system._libc_function("write") is None
    system.start_writeback(handle, 1, 0)


def test_keepalive_leaves_out_options_that_are_missing_or_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    assert [value for _, _, value in system.keepalive_options(60, 15, 4)] == [1, 60, 15, 4]
    monkeypatch.delattr(socket, "TCP_KEEPINTVL")
    monkeypatch.setattr(socket, "TCP_KEEPCNT", 9999)
    assert [value for _, _, value in system.keepalive_options(60, 15, 4)] == [1, 60]


@pytest.mark.skipif(sys.platform != "linux", reason="macOS is simulated only on Linux")
def test_simulated_macos_lacks_linux_calls_and_still_gets_keepalive_and_enough_files() -> None:
    program = """
import os, pytest, socket
from oarlock.base import system
assert not hasattr(os, "fdatasync") and not hasattr(socket, "TCP_KEEPIDLE")
assert system._libc_function("prctl") is None and system._libc_function("write") is not None
pytest.raises(FileNotFoundError, open, "/proc/self/status")
assert (socket.IPPROTO_TCP, socket.TCP_KEEPALIVE, 60) in system.keepalive_options(60, 15, 4)
print(system.raise_open_file_limit(1), system.raise_open_file_limit(65_536))
"""
    done = subprocess.run([*macos.python(), "-c", program], capture_output=True, text=True)
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    assert (done.stdout, done.stderr) == (f"256 {4096 if 0 < hard < 8192 else 8192}\n", "")


@pytest.mark.parametrize(
    "line",
    ["import ctypes", "import fcntl", "import os; os.fsync(1)", "from os import fdatasync", "socket.TCP_KEEPIDLE"],
)
def test_lint_rejects_platform_calls_in_other_modules(line: str) -> None:
    ruff = Path(sys.executable).parent / "ruff"
    for file in ("node/oarlock/storage/new.py", "operator/oarlock_operator/new.py"):
        command = [ruff, "check", "--no-cache", "--output-format=concise", f"--stdin-filename={file}", "-"]
        done = subprocess.run(command, input=f"import socket\n{line}\n", cwd=ROOT, capture_output=True, text=True)
        assert " TID251 " in done.stdout, done.stderr


def platform_dependent(source: str) -> list[int]:
    """Returns the lines that neither ruff nor mypy would reject: Linux-only paths, and detection of features."""

    def depends(node: ast.AST) -> bool:
        match node:
            case ast.Constant(value=str(text)):
                return text in ("/proc", "/sys") or text.startswith(("/proc/", "/sys/"))
            case ast.Call(func=ast.Name(id="getattr" | "hasattr"), args=[ast.Name(id=module), *_]):
                return module in ("os", "select", "socket")  # Looking up a signal by its name is portable.
            case ast.Attribute(value=ast.Name(id="sys"), attr="platform"):
                return True
        return False

    return [node.lineno for node in ast.walk(ast.parse(source)) if depends(node)]


@pytest.mark.slow
def test_no_other_module_detects_the_platform_or_reads_proc() -> None:
    assert sorted(platform_dependent('f"/proc/{pid}"\nhasattr(os, "x")\nsys.platform\nos.getpid()')) == [1, 2, 3]
    sources = {*(ROOT / "node").rglob("*.py"), *(ROOT / "operator").rglob("*.py")} - {
        ROOT / "node/oarlock/base/system.py"
    }
    assert len(sources) > 100
    assert [f"{path}:{line}" for path in sources for line in platform_dependent(path.read_text())] == []
