"""Implements the steps of a checkpoint, and opens a state file at its checkpoint. See safety rule 46 (checkpoints).

A checkpoint consists of `begin`, `sync`, `store` and `finish`. At startup, `checkpoint` runs them in one call. In a
running member, checkpointer.py runs `sync` and `store` in a thread.

Invariants:
* Pins are released only after `store` has succeeded. After a failure or a cancellation, every transaction that a copy
  of the record may name is therefore still pinned.
* No record is stored after a failed sync, because a second sync can report success for pages that the first one lost.
* One descriptor is used for all syncs of a file. The kernel may not report an earlier write error to a new descriptor.
"""

import contextlib
import errno
import struct
import threading
from pathlib import Path

import lmdb
import msgspec

from oarlock.base.event_logging import log
from oarlock.machine.environment import Environment
from oarlock.machine.errors import CannotApply, NewerState, StateDamaged, WrongState
from oarlock.machine.file import meta_page
from oarlock.machine.integrity.verify import inspect
from oarlock.machine.interface import StateMachine
from oarlock.runtime.state.crash_check import check_before_opening
from oarlock.runtime.state.files import COPY_CHUNK_BYTES, open_copy
from oarlock.storage.checkpoint_record import COPIES, Checkpoint, RecordFiles
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import WalFailed


class DurableState:
    """The checkpoint record, and the open state file whose checkpoints it stores."""

    def __init__(self, directory: DataDirectory) -> None:
        self._directory, self._files = directory, directory.files
        self._records = RecordFiles(directory.state, directory.files)
        self.record: Checkpoint | None = None  # the record that is known to be durable in both copies
        self.environment: Environment | None = None  # None if the member takes no checkpoints
        self.name = ""  # the file that a record may name, even if `record` does not name it yet
        self._handle = -1
        self._handle_lock = threading.Lock()  # `is_file_lost` runs in any thread.
        self._has_failed = False

    def resume(self, record: Checkpoint | None) -> None:
        """Prepares the record's files at startup. `record` is stored again, because it may not be durable yet."""
        self._records.preallocate()
        if record is not None:
            self.record = msgspec.structs.replace(record, is_final=False)
            self._records.store(self.record)

    def erase(self) -> None:
        """Durably deletes the record. This must precede the deletion of its file, whose name may be used again."""
        self._records.erase()
        self.record = None

    def follow(self, environment: Environment) -> None:
        """Selects the state file for the next checkpoints."""
        handle = self._files.open(environment.path)
        with self._handle_lock:
            previous, self._handle = self._handle, handle
            self.environment, self.name = environment, environment.path.name
        if previous >= 0:
            self._files.close(previous)

    def is_file_lost(self) -> bool:
        """Returns whether somebody has deleted or replaced the open file, so that a restart would not find it."""
        with self._handle_lock:
            return self._handle >= 0 and not self._files.has_name(self._handle, self._directory.state / self.name)

    def is_record_lost(self) -> bool:
        """Returns whether somebody has deleted a copy of a record that a restart needs."""
        state = self._directory.state
        return self.record is not None and not all(self._files.exists(state / name) for name in COPIES)

    def save_lost_file(self) -> None:
        """Copies the open file back to its name. Nothing may write to the environment afterward."""
        assert self.environment is not None
        path, size = self._directory.state / self.name, self._files.size(self._handle)
        self._directory.restore_identity()
        self._files.mkdir(self._directory.state)
        with open_copy(path, path) as file:
            file.writelines(self._read(COPY_CHUNK_BYTES, offset) for offset in range(0, size, COPY_CHUNK_BYTES))
        self.follow(self.environment)
        self._files.sync(self._handle)
        self._records.preallocate()

    def check_layout(self) -> None:
        """Stops taking checkpoints and raises UnknownLayout if the file's meta page has an unexpected layout."""
        assert self.environment is not None
        try:
            self.environment.meta_page(self._read)
        except meta_page.UnknownLayout:
            self.close()
            self.name = ""
            raise

    def begin(self, *, is_final: bool = False) -> Checkpoint:
        """Pins the last committed transaction, and returns its record. No other thread may commit during the call."""
        environment = self.environment
        assert environment is not None
        (applied, placed, cluster_version), state_hash = environment.pin()
        return Checkpoint(
            file=self.name,
            file_bytes=self._files.size(self._handle),
            inode=self._files.inode(self._handle),
            meta_page=environment.meta_page(self._read),
            index=applied.index,
            term=applied.term,
            time_ms=applied.time_ms,
            placed=placed,
            cluster_version=cluster_version,
            state_hash=state_hash,
            is_final=is_final,
        )

    def sync(self, record: Checkpoint) -> None:
        """Makes the file and its name durable. Raises WalFailed, after which the process must exit."""
        try:
            if self._has_failed:
                raise OSError(errno.EIO, "an earlier sync failed")
            self._files.sync(self._handle)
            if self.record is None or self.record.file != record.file:
                self._files.sync_directory(self._directory.state)
        except OSError as error:
            self._has_failed = True
            raise WalFailed(f"cannot sync the state file {record.file}: {error}") from error

    def store(self, record: Checkpoint | None) -> None:
        """Stores or clears the record. The log must be durable up to its index. Can be repeated after an OSError."""
        try:
            self._records.store(record)
        except FileNotFoundError:  # Somebody has deleted the record. Exiting could lose a deleted state file too.
            log.error("data_file_lost", file="state/checkpoint-*", effect="the member writes the record again")
            self._directory.restore_identity()
            self._records.preallocate()
            self._records.store(record)

    def finish(self, record: Checkpoint) -> None:
        """Lets LMDB reuse the pages that only earlier checkpoints needed."""
        assert self.environment is not None
        self.record = record
        self.environment.release_older_pins()

    def checkpoint(self, *, is_final: bool = False) -> None:
        """Takes a checkpoint, unless the state is empty. Blocks. The log must be durable up to the applied index."""
        if self.environment is not None and self.environment.applied.index:
            record = self.begin(is_final=is_final)
            self.sync(record)
            self.store(record)
            self.finish(record)

    def close(self) -> None:
        """Stops taking checkpoints. The environment stays open, and keeps its pins."""
        with self._handle_lock:
            handle, self._handle, self.environment = self._handle, -1, None
        if handle >= 0:
            self._files.close(handle)

    def _read(self, length: int, offset: int) -> bytes:
        return self._files.read(self._handle, length, offset)


def check_file(directory: DataDirectory, record: Checkpoint) -> None:
    """Raises StateDamaged if the recorded file is missing or truncated. LMDB would create it, or crash with SIGBUS."""
    path = directory.state / record.file
    if not directory.files.exists(path):
        raise StateDamaged(f"{record.file} is missing")
    if (size := path.stat().st_size) < record.file_bytes:
        raise StateDamaged(f"{record.file} has {size} bytes instead of at least {record.file_bytes}")


def is_live_copy(directory: DataDirectory, record: Checkpoint) -> bool:
    """Returns whether the recorded file may have been copied while its member was running.

    Unlike a volume snapshot, such a copy is not atomic. It can combine a record with pages that were reused later.
    """
    handle = directory.files.open(directory.state / record.file)
    try:
        return not record.is_final and directory.files.inode(handle) != record.inode
    finally:
        directory.files.close(handle)


def truncate_to_checkpoint(directory: DataDirectory, record: Checkpoint) -> None:
    """Frees the space by which the closed state file has grown since the checkpoint. Raises StateDamaged."""
    handle = directory.files.open(roll_back(directory, record))
    try:
        directory.files.truncate(handle, record.file_bytes)
    finally:
        directory.files.close(handle)


def roll_back(directory: DataDirectory, record: Checkpoint) -> Path:
    """Returns the closed state file to its checkpoint. Nothing is synced, because every start repeats this step.

    The file keeps its length, so that the replay finds the space again that it had before, even on a full disk.
    """
    check_file(directory, record)
    path = directory.state / record.file
    handle = directory.files.open(path)
    try:
        directory.files.write(handle, (meta_page.restored_pages(record.meta_page),), 0)
    finally:
        directory.files.close(handle)
    return path


def open_checkpoint(directory: DataDirectory, record: Checkpoint, machine: StateMachine) -> Environment:
    """Rolls the recorded file back, and opens it with a pin. `DurableState.resume` must have stored the record.

    Raises StateDamaged, NewerState, CannotApply, StateOutOfSpace or OSError.
    """
    path = roll_back(directory, record)
    check_before_opening(path, record, machine)
    try:
        if is_live_copy(directory, record):
            inspect(path, machine)
        environment = Environment.open(path, machine, pinned=True)
    except StateDamaged, NewerState, CannotApply:
        raise
    except (WrongState, lmdb.Error, msgspec.MsgspecError, struct.error, ValueError, LookupError) as error:
        raise StateDamaged(f"{record.file} cannot be opened: {error!r}") from error
    if environment.state_hash != record.state_hash:
        with contextlib.closing(environment):
            raise StateDamaged(f"{record.file} has the hash {environment.state_hash} instead of {record.state_hash}")
    return environment
