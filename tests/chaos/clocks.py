"""Shifts the clocks of one member, without changing the host's clocks.

`offset` uses a time namespace, which shifts only the monotonic clocks and is fixed when the process starts.
`MovableClock` preloads clocks.c, which can shift all clocks of a running process. Monotonic clocks never jump backward,
because no fault on Linux has that effect.
"""

import mmap
import os
import pathlib
import struct

from tests.chaos.commands import run

SOURCE = pathlib.Path(__file__).with_name("clocks.c")


def offset(seconds: int) -> tuple[str, ...]:
    """Returns a command prefix that adds `seconds`, which may be negative, to the monotonic and boot-time clocks."""
    return ("unshare", "-T", "--monotonic", str(seconds), "--boottime", str(seconds))


def has_own_clocks(pid: int) -> bool:
    return os.readlink(f"/proc/{pid}/ns/time") != os.readlink("/proc/self/ns/time")


def offsets(pid: int) -> str:
    """Returns the offsets of the process's time namespace, as the kernel reports them."""
    return pathlib.Path(f"/proc/{pid}/timens_offsets").read_text()


class MovableClock:
    """Controls the clocks of a process that is started with the command prefix `wrapper`."""

    def __init__(self, root: pathlib.Path, name: str) -> None:
        self._library = root / f"{name}.clocks.so"
        self._file = root / f"{name}.clocks"
        run("gcc", "-O2", "-Wall", "-Werror", "-shared", "-fPIC", "-o", self._library, SOURCE)
        self._file.write_bytes(bytes(32))
        self._seconds = [0.0, 0.0]

    @property
    def wrapper(self) -> tuple[str, ...]:
        return ("env", f"LD_PRELOAD={self._library}", f"MOVED_CLOCKS={self._file}")

    def jump(self, *, wall: float = 0.0, monotonic: float = 0.0) -> None:
        """Immediately shifts the clocks by these numbers of seconds, in addition to earlier jumps."""
        assert monotonic >= 0, f"a monotonic clock cannot jump backward, but the jump is {monotonic} s"
        self._seconds = [self._seconds[0] + wall, self._seconds[1] + monotonic]
        with self._file.open("r+b") as file, mmap.mmap(file.fileno(), 32) as mapped:
            mapped[:16] = struct.pack("qq", *(round(seconds * 1e9) for seconds in self._seconds))

    def read(self) -> tuple[float, float]:
        """Returns the offsets of the wall clock and the monotonic clock that the process last read, in seconds."""
        wall, monotonic = struct.unpack("16xqq", self._file.read_bytes())
        return wall / 1e9, monotonic / 1e9
