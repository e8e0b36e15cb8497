"""Serves one file through the kernel's FUSE protocol, at a limited speed. It backs the disk of limited_disk.py.

    python limited_file.py FUSE_DESCRIPTOR BACKING_DESCRIPTOR IOPS BYTES_PER_SECOND FLUSH_SECONDS

Reads, writes and flushes share one queue, and are served in order. A flush takes a fixed time, and does not sync the
backing file. The process exits when the file is unmounted. The structures are those of <linux/fuse.h>, version 7.31.

A line "FLUSH_SECONDS JITTER" on the standard input changes the time of a flush, which then varies by that share in
either direction. The time "inf" blocks all I/O until the next line. The end of the input restores the original speed,
so a killed benchmark never leaves a hung disk behind.
"""

import errno
import io
import math
import os
import random
import select
import signal
import stat
import struct
import sys
import time

MAX_REQUEST_BYTES = 256 << 10
BURST_SECONDS = 0.003  # Without this credit, the overhead of each request would keep the disk below its limits.

FORGET, GETATTR, OPEN, READ, WRITE, STATFS, RELEASE, FSYNC, FLUSH, INIT = 2, 3, 14, 15, 16, 17, 18, 20, 25, 26
INTERRUPT, BATCH_FORGET = 36, 42
BIG_WRITES, ASYNC_DIO, MAX_PAGES = 1 << 5, 1 << 15, 1 << 22
OPEN_DIRECT_IO = 1
REQUEST = struct.Struct("=IIQ24x")  # length, operation, request ID
RESPONSE = struct.Struct("=IiQ")  # length, error, request ID
TRANSFER = struct.Struct("=8xQI20x")  # offset, size


class LimitedFile:
    def __init__(self, backing: int, iops: float, bytes_per_second: float, flush_seconds: float) -> None:
        self._backing, self._iops, self._bytes_per_second = backing, iops, bytes_per_second
        self._flush_seconds = self._original_flush_seconds = flush_seconds
        self._jitter, self._random = 0.0, random.Random()
        self._commands = io.FileIO(sys.stdin.fileno(), closefd=False)  # A buffer would hide lines from select.
        self._busy_until = 0.0

    def respond(self, operation: int, body: memoryview) -> bytes:
        """Returns the body of the response. Raises OSError."""
        if operation in (READ, WRITE, FSYNC):
            self._read_commands()
        if operation in (READ, WRITE):
            offset, size = TRANSFER.unpack_from(body)
            self._wait(size)
            if operation == READ:
                return os.pread(self._backing, size, offset)
            return struct.pack("=I4x", os.pwrite(self._backing, body[TRANSFER.size :], offset))
        if operation == FSYNC and self._flush_seconds:
            time.sleep(self._flush_seconds * self._random.uniform(1 - self._jitter, 1 + self._jitter))
        if operation in (FSYNC, FLUSH, RELEASE):
            return b""
        if operation == INIT:
            flags, pages = BIG_WRITES | ASYNC_DIO | MAX_PAGES, MAX_REQUEST_BYTES // 4096
            return struct.pack("=IIIIHHIIH34x", 7, 31, 0, flags, 64, 64, MAX_REQUEST_BYTES, 1, pages)
        if operation == GETATTR:
            valid_seconds, inode, size, links = 86_400, 1, os.fstat(self._backing).st_size, 1
            return struct.pack("=Q8xQQ44xII20x", valid_seconds, inode, size, stat.S_IFREG | 0o600, links)
        if operation == OPEN:
            return struct.pack("=8xI4x", OPEN_DIRECT_IO)
        if operation == STATFS:
            return struct.pack("=40xI36x", 4096)
        raise OSError(errno.ENOSYS, "the operation is not supported")

    def _read_commands(self) -> None:
        while math.isinf(self._flush_seconds) or select.select([self._commands], [], [], 0)[0]:
            if not (line := self._commands.readline()):
                self._flush_seconds, self._jitter = self._original_flush_seconds, 0
                return
            self._flush_seconds, self._jitter = map(float, line.split())

    def _wait(self, size: int) -> None:
        now = time.monotonic()
        cost = max(1 / self._iops, size / self._bytes_per_second)
        self._busy_until = max(self._busy_until, now - BURST_SECONDS) + cost
        if self._busy_until > now:
            time.sleep(self._busy_until - now)


def serve(fuse: int, file: LimitedFile) -> None:
    buffer = memoryview(bytearray(MAX_REQUEST_BYTES + 4096))
    while True:
        try:
            os.readv(fuse, [buffer])
        except OSError as error:
            if error.errno in (errno.ENODEV, errno.ECONNABORTED):
                return
            raise
        length, operation, request_id = REQUEST.unpack_from(buffer)
        if operation in (FORGET, BATCH_FORGET, INTERRUPT):
            continue
        try:
            status, body = 0, file.respond(operation, buffer[REQUEST.size : length])
        except OSError as error:
            status, body = -(error.errno or errno.EIO), b""
        try:
            os.writev(fuse, [RESPONSE.pack(RESPONSE.size + len(body), status, request_id), body])
        except FileNotFoundError:  # The unmount has canceled the request.
            continue


if __name__ == "__main__":
    for number in (signal.SIGINT, signal.SIGTERM):  # An interrupted benchmark needs this process to unmount the disk.
        signal.signal(number, signal.SIG_IGN)
    serve(int(sys.argv[1]), LimitedFile(int(sys.argv[2]), *map(float, sys.argv[3:])))
