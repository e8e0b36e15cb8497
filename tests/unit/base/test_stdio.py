"""Output on real pipes whose reader is slow, stuck or gone. A write that waits shows as a test that does not end."""

import fcntl
import os
import subprocess
import sys

import pytest

from oarlock.base.stdio import BackgroundWriter

pytestmark = pytest.mark.timeout(60)

LINES = [b"%04d\n" % n for n in range(1000)]


@pytest.fixture
def pipe():
    """A small one, full: (its reading end, its writing end)."""
    if not hasattr(fcntl, "F_SETPIPE_SZ"):
        pytest.skip("only Linux can set the size of a pipe")
    ends = os.pipe()
    size = fcntl.fcntl(ends[1], fcntl.F_SETPIPE_SZ, 4096)  # The kernel rounds the size up to one page.
    os.write(ends[1], b"-" * (size - 1) + b"\n")
    yield ends
    for end in ends:
        os.close(end)


def read_until(reader: int, last: bytes) -> list[bytes]:
    """What came after the filling."""
    read = b""
    while not read.endswith(last):
        read += os.read(reader, 4096)
    return read.splitlines(keepends=True)[1:]


def test_stuck_reader_causes_the_oldest_lines_to_be_dropped_and_counted(pipe):
    reader, end = pipe
    writer = BackgroundWriter(end, waiting_bytes=500)
    assert [writer.write(line) for line in LINES] == [5] * len(LINES)
    dropped = writer.dropped_lines
    assert dropped in (899, 900), "a hundred lines wait, and perhaps one is being written"
    read = read_until(reader, LINES[-1])
    assert read[-100:] == LINES[-100:]
    assert len(read) + dropped == len(LINES)


def test_a_slow_reader_loses_nothing(pipe):
    reader, end = pipe
    os.set_blocking(end, False)  # as another process may have left it
    writer = BackgroundWriter(end)
    for line in LINES:
        writer.write(line)
    assert read_until(reader, LINES[-1]) == LINES
    assert writer.dropped_lines == 0


@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="needs /dev/full")
def test_failed_writes_are_counted_and_the_next_line_is_still_tried():
    reader, end = os.pipe()
    os.close(reader)
    for descriptor in (end, os.open("/dev/full", os.O_WRONLY)):
        writer = BackgroundWriter(descriptor)
        for line in LINES:
            writer.write(line)
        writer.drain(30)
        assert writer.dropped_lines == len(LINES)
        os.close(descriptor)


def test_write_is_reentrant(pipe):
    """The garbage collector may run in its middle, and what it ends may have something to say: here at each line."""
    reader, end = pipe
    writer = BackgroundWriter(end, waiting_bytes=500)
    inner = []

    def at_each_line(frame, event, argument):
        if event == "line":
            inner.append(writer.write(b"from within\n"))
        return at_each_line

    traced = sys.gettrace()
    sys.settrace(lambda frame, *_: at_each_line if frame.f_code is BackgroundWriter.write.__code__ else None)
    try:
        for line in LINES:
            writer.write(line)
    finally:
        sys.settrace(traced)
    writer.write(b"last\n")
    dropped = writer.dropped_lines
    assert len(inner) > 5 * len(LINES)
    assert len(read_until(reader, b"last\n")) + dropped == len(LINES) + len(inner) + 1


FULL_DISK = """
import resource
from oarlock.base import stdio
stdio.write_in_background()
print("first")
stdio.flush()
resource.setrlimit(resource.RLIMIT_FSIZE, (10, resource.RLIM_INFINITY))
print("second")
stdio.flush()
resource.setrlimit(resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
print("third")
print(stdio.dropped_lines())
"""


def test_line_truncated_by_a_full_disk_does_not_corrupt_the_next_line(tmp_path):
    with (tmp_path / "log").open("wb") as log:
        subprocess.run([sys.executable, "-c", FULL_DISK], stdout=log, check=True)
    assert (tmp_path / "log").read_text().splitlines() == ["first", "seco", "third", "1"]


CLOSED = """
import sys
from oarlock.base import stdio
stdio.write_in_background()
print("nothing"); print("nothing", file=sys.stderr)
sys.exit(open("/dev/null").fileno() < 3)
"""


def test_descriptors_of_closed_standard_streams_are_not_reused_for_files():
    """A crash of a library writes to 1 or 2, whatever is there."""
    subprocess.run(["sh", "-c", 'exec "$0" -c "$1" >&- 2>&-', sys.executable, CLOSED], check=True)
