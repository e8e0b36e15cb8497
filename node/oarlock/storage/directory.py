"""Manages a member's data directory, including its identity and its lock.

    LOCK  identity  ballast  repair  wal/  snapshots/  state/  quarantine-1/ ...  successor/

Invariants:
* Only one process uses the directory at a time.
* A member never uses data that has no identity file. A wiped directory gets a new node ID.
* Data is removed only by moving it to a quarantine directory. quarantine.py defines which quarantines may be deleted.
* Releases up to 0.3.0 record a clean shutdown in the file `clean-stop`. The next start deletes that marker, so it is
  valid only once. This release never writes it, so that an earlier release always builds a new state file instead of
  overwriting the pages of a checkpoint (safety rule 21, state file reuse).
"""

import contextlib
import secrets
import threading
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from oarlock.base.event_logging import log
from oarlock.cluster.remedies import CORRUPT_MEMBER
from oarlock.raft.types import NodeId
from oarlock.storage import quarantine, repair_record
from oarlock.storage.ballast import Ballast
from oarlock.storage.errors import Corrupt, DirectoryInUse, IdentityMismatch, StorageError
from oarlock.storage.filesystem import FileSystem, RealFiles, read_file, remove_tree, replace_file
from oarlock.storage.identity import (
    INCARNATION_DIGITS,
    Identity,
    ResetRecord,
    SuccessionRecord,
    check_name,
    decode_identity,
    encode_identity,
)
from oarlock.storage.quarantine import Quarantine, QuarantineCause, QuarantineReason
from oarlock.storage.repair_record import RepairRecord, read_repair_record, write_repair_record
from oarlock.version import __version__

_DATA = ("wal", "snapshots", "state")
_PREPARED = ("wal", "snapshots")
_SUCCESSOR = "successor"
_RESETS_KEPT = 16


def random_incarnation() -> str:
    return secrets.token_hex(INCARNATION_DIGITS // 2)


class DataDirectory:
    """A data directory that this process has locked. Use `open` to create an instance."""

    def __init__(
        self,
        path: Path,
        files: FileSystem,
        lock: int,
        identity: Identity,
        repair: RepairRecord,
        stopped_cleanly: bool,
        new_incarnation: Callable[[], str],
    ) -> None:
        self.path = path
        self.files = files
        self.ballast = Ballast(path / "ballast", files)
        self.last_state_number = 0  # The highest number that this process has chosen for a state file.
        self._lock = lock
        self.identity = identity  # This mirrors the identity file. Use `save` to change it.
        self._identity_lock = threading.RLock()  # `restore_identity` runs in any thread.
        self._repair, self._repair_lock = repair, threading.Lock()
        self._stopped_cleanly = stopped_cleanly
        self._new_incarnation = new_incarnation
        self._quarantine_lock = threading.Lock()  # Held while a quarantine is created, measured or deleted.

    @classmethod
    def open(
        cls,
        path: Path,
        name: str,
        files: FileSystem | None = None,
        *,
        new_incarnation: Callable[[], str] = random_incarnation,
    ) -> DataDirectory:
        """Locks the directory for this process.

        If the directory is missing or empty, it gets a new node ID that starts with `name`.

        Raises DirectoryInUse, IdentityMismatch, NewerFormat, Corrupt, OSError, or ValueError for an invalid name.
        """
        check_name(name)
        files = files or RealFiles()
        _make_directories(path, files)
        lock = _lock_directory(path, files)
        try:
            files.sync_directory(path)  # A killed process may have left directory entries that are not durable yet.
            identity = _load_or_create(path, name, files, new_incarnation)
            if identity.pending_quarantine is not None:
                identity = _finish_quarantine(path, files, identity)
            quarantine.finish_discarding(path, files)
            _discard_successor(path, files)
            repair = read_repair_record(path, files, identity.node_id)
            stopped_cleanly = _consume_clean_stop(path, files)
        except Corrupt as error:
            files.close(lock)
            raise Corrupt(f"{error}; {CORRUPT_MEMBER}") from error
        except BaseException:
            files.close(lock)
            raise
        return cls(path, files, lock, identity, repair, stopped_cleanly, new_incarnation)

    @classmethod
    def peek(cls, path: Path, files: FileSystem) -> DataDirectory | None:
        """Returns the directory for reading only, without locking or changing it. Raises OSError.

        Returns None if it has no readable identity file, which `open` then creates or reports.
        """
        try:
            identity = decode_identity(read_file(files, path / "identity"))
        except FileNotFoundError, StorageError:
            return None
        return cls(path, files, -1, identity, RepairRecord(identity.node_id), False, random_incarnation)

    @property
    def wal(self) -> Path:
        return self.path / "wal"

    @property
    def snapshots(self) -> Path:
        return self.path / "snapshots"

    @property
    def state(self) -> Path:
        return self.path / "state"

    @property
    def successor(self) -> Path:
        """The directory in which a quorum recovery prepares the new cluster's log and snapshots.

        Its content is not used until `switch_to_successor` is called.
        """
        return self.path / _SUCCESSOR

    def save(self, identity: Identity) -> None:
        """Replaces the identity atomically and durably. Raises OSError, or ValueError if the node ID would change."""
        if (identity.name, identity.node_id) != (self.identity.name, self.identity.node_id):
            raise ValueError("the node ID can change only when the data is quarantined")
        with self._identity_lock:
            replace_file(self.files, self.path / "identity", encode_identity(identity))
            self.identity = identity

    def restore_identity(self) -> None:
        """Writes the identity file again if somebody has deleted it. Raises OSError.

        Call this before creating data in a directory that may have been wiped. With its identity, the member then
        starts as `Corrupt` and can be replaced. Without it, the process would exit at every start.
        """
        with self._identity_lock:
            if not self.files.exists(self.path / "identity"):
                log.error("identity_file_lost", effect="the member writes the file again")
                self.save(self.identity)

    def restore_files(self) -> None:
        """Restores the lock and the repair record if somebody has deleted them. Raises DirectoryInUse or OSError."""
        path, files = self.path, self.files
        with self._quarantine_lock:  # This excludes `close` and a change of the node ID.
            if self._lock < 0:
                return
            if not files.has_name(self._lock, path / "LOCK"):
                deleted, self._lock = self._lock, _lock_directory(path, files)
                files.close(deleted)
                log.error("data_file_lost", file="LOCK", effect="the member has locked its directory again")
            with self._repair_lock:
                if self.repair != RepairRecord(self.identity.node_id) and not files.exists(path / repair_record.NAME):
                    write_repair_record(path, files, self.repair)
                    log.error("data_file_lost", file=repair_record.NAME, effect="the member has written the file again")

    def has_lost_identity(self) -> bool:
        """Returns whether somebody has deleted the identity file, so that the next start would reject the data."""
        return not self.files.exists(self.path / "identity") and bool(_data_in(self.path, self.files))

    @property
    def repair(self) -> RepairRecord:
        node_id = self.identity.node_id
        return self._repair if self._repair.node_id == node_id else RepairRecord(node_id)

    def update_repair(self, change: Callable[[RepairRecord], RepairRecord]) -> RepairRecord:
        """Durably changes the repair record, from any thread, and returns the previous record. Raises OSError."""
        with self._repair_lock:
            previous = self.repair
            if (record := change(previous)) != previous:
                write_repair_record(self.path, self.files, record)
                self._repair = record
            return previous

    @property
    def stopped_cleanly(self) -> bool:
        """Whether an earlier release stopped cleanly, leaving a durable state file (rule 21, state file reuse)."""
        return self._stopped_cleanly

    def forget_clean_stop(self) -> None:
        """Call this once the state file is in use. A reset or a freeze recovers the data again in the same process."""
        self._stopped_cleanly = False

    def quarantine(
        self, request_id: str = "", why: QuarantineCause = QuarantineCause.NOT_A_MEMBER, detail: str = ""
    ) -> Path:
        """Quarantines all data, generates a new node ID and clears the cluster ID. Returns the quarantine path.

        The log and the LMDB environment must be closed. If `request_id` is given, the new identity records it as a
        completed reset request.

        The operation is crash-safe. It durably stores the new node ID before it moves the first file, so the old ID is
        never used with incomplete data. After a crash, the next `open` moves any remaining files. Raises OSError.
        """
        # Clear the flag even if the reset fails, because the caller may have closed LMDB without syncing it.
        self._stopped_cleanly = False
        with self._quarantine_lock:
            return self._quarantine(request_id, why, detail)

    def _quarantine(self, request_id: str, why: QuarantineCause, detail: str) -> Path:
        old, target = self.identity, self._begin_quarantine(why, detail)
        node_id = self.new_node_id()
        record = (ResetRecord(request_id, old.node_id, node_id, target.name),) if request_id else ()
        new_identity = Identity(
            name=old.name,
            node_id=node_id,
            pod_uid=old.pod_uid,
            volume_uid=old.volume_uid,
            reset_requests=(*old.reset_requests, *record)[-_RESETS_KEPT:],
            pending_quarantine=target.name,
            release=__version__,
            tls_ports=old.tls_ports,
            had_client_ca=old.had_client_ca,
        )
        self._switch_identity(new_identity)
        return target

    def new_node_id(self) -> NodeId:
        return f"{self.identity.name}-{self._new_incarnation()}"

    def _begin_quarantine(self, why: QuarantineCause, detail: str) -> Path:
        """Creates a quarantine directory that contains only the `reason` file and a copy of the current identity."""
        old = self.identity
        reason = QuarantineReason(
            why=why, detail=detail, node_id=old.node_id, cluster_id=old.cluster_id, states_alike=old.states_alike
        )
        target = self.path / quarantine.next_name(self.path, self.files)
        self.files.mkdir(target)
        quarantine.write_reason(target, self.files, reason)
        replace_file(self.files, target / "identity", encode_identity(old))
        self.files.sync_directory(self.path)
        return target

    def _switch_identity(self, new_identity: Identity) -> None:
        """Writes the new identity, and then moves the data.

        The change takes effect when the identity is written. After a crash, `open` finishes the move.
        """
        with self._identity_lock:
            replace_file(self.files, self.path / "identity", encode_identity(new_identity))
            self.identity = new_identity
            self.identity = _finish_quarantine(self.path, self.files, new_identity)

    def switch_to_successor(
        self, request_id: str, node_id: NodeId, cluster_id: str, access_at: int, scope: str = ""
    ) -> None:
        """Quarantines all data, and replaces it with the data in `successor`.

        The directory then belongs to `node_id`, which is the first member of a new cluster.

        The log and the LMDB environment must be closed, and the data in `successor` must be durable. Like `quarantine`,
        the operation is crash-safe. Raises OSError.
        """
        self._stopped_cleanly = False
        with self._quarantine_lock:
            old = self.identity
            target = self._begin_quarantine(
                QuarantineCause.RECOVERED, f"its cluster lost its quorum, and was recovered as {cluster_id}"
            )
            new_identity = Identity(
                name=old.name,
                node_id=node_id,
                cluster_id=cluster_id,
                pod_uid=old.pod_uid,
                volume_uid=old.volume_uid,
                reset_requests=old.reset_requests,
                access_at=access_at,
                scope=scope or None,
                states_alike=old.states_alike,
                succession=SuccessionRecord(request_id, old.node_id, old.cluster_id or "", target.name),
                pending_quarantine=target.name,
                pending_successor=True,
                release=__version__,
                tls_ports=old.tls_ports,
                had_client_ca=old.had_client_ca,
            )
            self._switch_identity(new_identity)

    def discard_successor(self) -> None:
        """Deletes the data that was prepared for a quorum recovery that did not complete. Raises OSError."""
        _discard_successor(self.path, self.files)

    def has_quarantines(self) -> bool:
        """Unlike `quarantines`, this reads and measures none of them. Raises OSError."""
        return bool(quarantine.names(self.path, self.files))

    def quarantines(self, known: Sequence[Quarantine] = ()) -> tuple[Quarantine, ...]:
        """Returns all quarantines, oldest first. Raises OSError.

        Quarantines that are already in `known` are not read from disk again, because a quarantine never changes.
        """
        known_by_name = {entry.name: entry for entry in known}
        with self._quarantine_lock:
            names = quarantine.names(self.path, self.files)
            return tuple(
                known_by_name.get(name) or quarantine.read_quarantine(self.path, name, self.files) for name in names
            )

    def discard_quarantine(self, name: str) -> None:
        """Deletes a quarantine. Raises OSError, or ValueError if the quarantine may not be deleted automatically."""
        with self._quarantine_lock:
            quarantine.discard(self.path, name, self.files)

    def free_bytes(self) -> int:
        """Returns the free disk space that is available to this member."""
        return self.files.free_bytes(self.path)

    def close(self) -> None:
        """Releases the lock on the directory."""
        with self._quarantine_lock:
            if self._lock >= 0:
                self.files.close(self._lock)
                self._lock = -1

    def close_after_fork(self) -> None:
        """Closes a forked process's copy of the lock. The parent process keeps the directory locked.

        Unlike `close`, this method does not wait for other threads, because they do not exist in the forked process.
        """
        lock, self._lock = self._lock, -1
        if lock >= 0:
            self.files.close(lock)


def _lock_directory(path: Path, files: FileSystem) -> int:
    try:
        return files.lock(path / "LOCK")
    except BlockingIOError:
        raise DirectoryInUse(f"{path} is in use by another process") from None


def _make_directories(path: Path, files: FileSystem) -> None:
    """Creates the data directory and its parents on the first start, and makes their names durable.

    Existing parents are also synced where possible, because a killed process may have created them without a sync.
    """
    if files.exists(path / "identity"):
        return
    for new in [directory for directory in reversed((path, *path.parents)) if not files.exists(directory)]:
        files.mkdir(new)
        files.sync_directory(new.parent)
    for parent in path.parents:
        # Errors are ignored, because a parent may belong to another user. A real disk failure is still detected when
        # the data directory is synced.
        with contextlib.suppress(OSError):
            files.sync_directory(parent)


def _data_in(path: Path, files: FileSystem) -> list[str]:
    return [part for part in _DATA if files.exists(path / part)]


def _load_or_create(path: Path, name: str, files: FileSystem, new_incarnation: Callable[[], str]) -> Identity:
    file = path / "identity"
    if not files.exists(file):
        if orphans := _data_in(path, files):
            raise Corrupt(
                f"{path} contains {', '.join(orphans)} but no identity file, so the owner of the data is unknown"
            )
        identity = Identity(name=name, node_id=f"{name}-{new_incarnation()}", release=__version__)
        replace_file(files, file, encode_identity(identity))
        return identity
    identity = decode_identity(read_file(files, file))
    if identity.name != name:
        raise IdentityMismatch(f"{path} belongs to the member {identity.name!r}, not to {name!r}")
    if identity.node_id.rpartition("-")[0] != name:
        raise Corrupt(f"the node ID {identity.node_id!r} in {path} does not match the member name {name!r}")
    return identity


def _finish_quarantine(path: Path, files: FileSystem, identity: Identity) -> Identity:
    if identity.pending_quarantine is None:
        raise StorageError("no quarantine is pending")
    target, successor = path / identity.pending_quarantine, path / _SUCCESSOR
    for part in _DATA:
        is_replaced = identity.pending_successor and part in _PREPARED and not files.exists(successor / part)
        if files.exists(path / part) and not is_replaced:
            files.rename(path / part, target / part)
    files.sync_directory(target)
    files.sync_directory(path)
    if identity.pending_successor:
        for part in _PREPARED:
            if files.exists(successor / part):
                files.rename(successor / part, path / part)
        files.sync_directory(path)
        _discard_successor(path, files)
    finished = msgspec.structs.replace(identity, pending_quarantine=None, pending_successor=False)
    replace_file(files, path / "identity", encode_identity(finished))
    return finished


def _discard_successor(path: Path, files: FileSystem) -> None:
    if files.exists(path / _SUCCESSOR):
        remove_tree(files, path / _SUCCESSOR)
        files.sync_directory(path)


def _consume_clean_stop(path: Path, files: FileSystem) -> bool:
    """Returns whether the clean-stop marker exists, and deletes it durably before anything else is written."""
    marker = path / "clean-stop"
    if not files.exists(marker):
        return False
    files.unlink(marker)
    files.sync_directory(path)
    return True
