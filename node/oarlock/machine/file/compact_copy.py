"""Writes LMDB's compact copy of an open state at the sequential speed of the disk.

The member's memory map has no read-ahead (see read_ahead.py), and LMDB cannot open a file twice in one process. A child
process therefore copies a large state through its own map. See safety rule 25 (short read transactions).

Invariants:
* The child ignores LMDB's lock file, so the child of a killed member cannot disturb the next start.
* The member holds a read transaction from before the child starts until it has exited. LMDB does not reuse the pages of
  that transaction or of any later one, so they stay intact while the child reads them.
"""

import errno
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Final

import lmdb

from oarlock.base import child_process, system
from oarlock.machine.errors import StateDamaged, is_damage
from oarlock.machine.file.map_size import map_bytes
from oarlock.machine.file.read_ahead import bounded_read_ahead, is_large, preload_if_small
from oarlock.machine.shared_transaction import begin_reading

_STARTED: Final = "copying"  # The child prints this line before it writes to the target.
_DAMAGED: Final = 3  # the child's exit status if LMDB has found damage
_SYSTEM_ERROR: Final = 4  # the child's exit status if its last line is an error number


def write_compact_copy(env: lmdb.Environment, target: int) -> None:
    """Writes the copy to the descriptor `target`. Raises StateDamaged, lmdb.Error or OSError."""
    path = Path(env.path())
    if is_large(path):
        with begin_reading(env):
            if _copy_in_child(path, target):
                return
    preload_if_small(path)
    env.copyfd(target, compact=True)


def _copy_in_child(path: Path, target: int) -> bool:
    """Returns False if this program cannot run a child, in which case nothing has been written."""
    pipe = subprocess.PIPE
    try:
        child = child_process.start(
            __name__, path, target, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, pass_fds=(target,)
        )
    except child_process.NoInterpreter:
        return False
    with child:
        output, errors = child.communicate()
    lines, status = output.decode(errors="replace").splitlines(), child.returncode
    if _STARTED not in lines:
        return False
    if status == _SYSTEM_ERROR:
        raise OSError(int(lines[-1]), os.strerror(int(lines[-1])))
    if status == _DAMAGED:
        raise StateDamaged(lines[-1])
    if -status in (signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT):
        raise StateDamaged(f"reading its pages caused the signal {signal.Signals(-status).name}")
    if status:
        raise OSError(errno.ECHILD, f"the process that copies the state {child_process.describe_exit(status, errors)}")
    return True


def main() -> None:
    """Runs in the child."""
    system.disable_core_dumps()
    path, target = Path(sys.argv[1]), int(sys.argv[2])
    env = lmdb.open(os.fsencode(path), map_size=map_bytes(), subdir=False, readonly=True, lock=False, lib_version=1)
    with env, _stable_transaction(env) as txn, bounded_read_ahead(path, passes=2):
        os.write(sys.stdout.fileno(), f"\n{_STARTED}\n".encode())
        try:
            env.copyfd(target, compact=True, txn=txn)
        except lmdb.Error as error:
            if is_damage(error):
                sys.stdout.write(str(error))
                sys.exit(_DAMAGED)
            if (code := getattr(error, "code", 0)) > 0:
                sys.stdout.write(str(code))
                sys.exit(_SYSTEM_ERROR)
            raise


def _stable_transaction(env: lmdb.Environment) -> lmdb.Transaction[bytes]:
    """Begins a read transaction during which the member did not commit, so its view of the meta page is not torn."""
    while True:
        before = env.info(), env.stat()
        txn = env.begin()
        if (env.info(), env.stat()) == before:
            return txn
        txn.abort()
