"""Keeps the members' database files in memory, because some virtual machines evict pages that are idle for a minute."""

import contextlib
import ctypes
import mmap
import os
import pathlib
from collections.abc import Iterator

from benchmarks.harness.clusters import System

from oarlock.base.system import start_reading

DATABASES = ("state/*.mdb", "member/snap/db")  # within the data directories of Oarlock and etcd


@contextlib.contextmanager
def databases_in_memory(system: System) -> Iterator[None]:
    """Locks the files at their current sizes. Raises OSError without root or a sufficient `ulimit -l`."""
    with contextlib.ExitStack() as stack:
        for directory in map(system.directory, system.names):
            files = [file for pattern in DATABASES for file in directory.glob(pattern)]
            assert files, f"{directory} has no database file"
            for file in files:
                stack.enter_context(_locked_map(file))
        yield


def _locked_map(path: pathlib.Path) -> mmap.mmap:
    with path.open("r+b") as file:  # Nothing is written, but ctypes gives only the address of a writable buffer.
        mapped = mmap.mmap(file.fileno(), 0)
        start_reading(file.fileno(), len(mapped))
    address = ctypes.addressof(ctypes.c_char.from_buffer(mapped))
    if ctypes.CDLL(None, use_errno=True).mlock(ctypes.c_void_p(address), ctypes.c_size_t(len(mapped))):
        number = ctypes.get_errno()
        raise OSError(number, f"cannot lock {path} in memory ({os.strerror(number)}); run as root or raise ulimit -l")
    return mapped
