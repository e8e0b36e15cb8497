"""Builds small, real backup files: an intact one, a damaged one, and one from a future release."""

import functools
import tempfile
from contextlib import closing
from pathlib import Path

from tests.support.state_machine_driver import Driver

from oarlock.kv import KvMachine, encode_put


@functools.cache
def intact_backup() -> bytes:
    """Returns a backup at revision 1."""
    with tempfile.TemporaryDirectory() as directory, closing(Driver(Path(directory, "state"), KvMachine())) as driver:
        driver.command(encode_put(b"account", b"balance=1000" + bytes(100_000)))
        driver.environment.copy_to(Path(directory, "backup"))
        return Path(directory, "backup").read_bytes()


def damaged_backup() -> bytes:
    return intact_backup().replace(b"balance=1000", b"balance=9000")


def newer_backup() -> bytes:
    return intact_backup().replace(b"format1", b"format9")
