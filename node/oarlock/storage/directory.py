"""A member's data directory: who it is, that nobody else uses it, and how its last process ended.

    LOCK  identity  clean-stop  ballast  wal/  snapshots/  state/  quarantine-1/ ...  successor/

Rules of this module: one process at a time; data without an identity is never adopted, and an identity that was wiped
comes back as another incarnation; data leaves by quarantine only (quarantine.py says which may be
deleted); the clean-stop marker counts once (rule 21).
"""

from __future__ import annotations

import contextlib
import secrets
import threading
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from oarlock.raft.types import NodeId
from oarlock.storage import quarantine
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

_DATA = ("wal", "snapshots", "state")
_PREPARED = ("wal", "snapshots")
_SUCCESSOR = "successor"
_RESETS_KEPT = 16


def random_incarnation() -> str:
    return secrets.token_hex(INCARNATION_DIGITS // 2)


class DataDirectory:
    """Made by `open`, which see for what is raised."""

    def __init__(
        self,
        path: Path,
        files: FileSystem,
        lock: int,
        identity: Identity,
        stopped_cleanly: bool,
        new_incarnation: Callable[[], str],
    ) -> None:
        self.path = path
        self.files = files
        self.ballast = Ballast(path / "ballast", files)
        self._lock = lock
        self.identity = identity  # as it is on the disk: `save` changes it
        self._stopped_cleanly = stopped_cleanly
        self._new_incarnation = new_incarnation
        self._moving = threading.Lock()  # of quarantines: one is made, or deleted

    @classmethod
    def open(
        cls,
        path: Path,
        name: str,
        files: FileSystem | None = None,
        *,
        new_incarnation: Callable[[], str] = random_incarnation,
    ) -> DataDirectory:
        """Take the directory for this process; an absent or empty one becomes a new incarnation of `name`.

        Raises DirectoryInUse, IdentityMismatch, NewerFormat, Corrupt, ValueError (a bad name), OSError.
        """
        check_name(name)
        files = files or RealFiles()
        _make_directories(path, files)
        try:
            lock = files.lock(path / "LOCK")
        except BlockingIOError:
            raise DirectoryInUse(f"{path} is in use by another process") from None
        try:
            files.sync_directory(path)  # what is found shall stay: a process that was killed may not have come so far
            identity = _load_or_create(path, name, files, new_incarnation)
            if identity.pending_quarantine is not None:
                identity = _finish_quarantine(path, files, identity)
            quarantine.finish_discarding(path, files)
            _discard_successor(path, files)
            stopped_cleanly = _consume_clean_stop(path, files)
        except BaseException:
            files.close(lock)
            raise
        return cls(path, files, lock, identity, stopped_cleanly, new_incarnation)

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
        """Where log and snapshots of a new cluster are prepared. They count for nothing before `succeed`."""
        return self.path / _SUCCESSOR

    def save(self, identity: Identity) -> None:
        """Replace the identity, atomically and durably. Raises ValueError for another node's, OSError."""
        if (identity.name, identity.node_id) != (self.identity.name, self.identity.node_id):
            raise ValueError("a node id changes by quarantine only")
        replace_file(self.files, self.path / "identity", encode_identity(identity))
        self.identity = identity

    @property
    def stopped_cleanly(self) -> bool:
        """Did the process before this one mark a clean stop? Then what is here is durable, and whole (rule 21)."""
        return self._stopped_cleanly

    def mark_clean_stop(self) -> None:
        """The last thing a clean stop does, after everything is synced. The next `open` consumes it. Raises OSError."""
        replace_file(self.files, self.path / "clean-stop", b"")

    def quarantine(
        self, request_id: str = "", why: QuarantineCause = QuarantineCause.NOT_A_MEMBER, detail: str = ""
    ) -> Path:
        """Put all data aside and become a new incarnation that belongs to no cluster; where the old data is now.

        The log and the environment must be closed. With `request_id` the reset is recorded in the new identity.
        Crash-safe: the old id is gone for good before the first file moves, and the next `open` moves what is left.
        Raises OSError.
        """
        self._stopped_cleanly = False  # also where it fails: who set out for a reset may have left its state unsynced
        with self._moving:
            return self._quarantine(request_id, why, detail)

    def _quarantine(self, request_id: str, why: QuarantineCause, detail: str) -> Path:
        old, target = self.identity, self._begin_quarantine(why, detail)
        node_id = self.new_node_id()
        record = (ResetRecord(request_id, old.node_id, node_id, target.name),) if request_id else ()
        fresh = Identity(
            name=old.name,
            node_id=node_id,
            pod_uid=old.pod_uid,
            volume_uid=old.volume_uid,
            reset_requests=(*old.reset_requests, *record)[-_RESETS_KEPT:],
            pending_quarantine=target.name,
        )
        self._become(fresh)
        return target

    def new_node_id(self) -> NodeId:
        return f"{self.identity.name}-{self._new_incarnation()}"

    def _begin_quarantine(self, why: QuarantineCause, detail: str) -> Path:
        """With nothing in it yet but whose it will be."""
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

    def _become(self, fresh: Identity) -> None:
        """This is the step that counts: what is left to be moved, the next `open` moves."""
        replace_file(self.files, self.path / "identity", encode_identity(fresh))
        self.identity = fresh
        self.identity = _finish_quarantine(self.path, self.files, fresh)

    def succeed(self, request_id: str, node_id: NodeId, cluster_id: str, access_at: int, scope: str = "") -> None:
        """Put all data aside, and become `node_id`, the first member of another cluster, with what `successor` holds.

        Log and environment must be closed, and the successor's durable. Crash-safe as `quarantine` is. Raises OSError.
        """
        self._stopped_cleanly = False
        with self._moving:
            old = self.identity
            target = self._begin_quarantine(
                QuarantineCause.RECOVERED, f"its cluster lost its quorum, and went on as {cluster_id}"
            )
            fresh = Identity(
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
            )
            self._become(fresh)

    def discard_successor(self) -> None:
        """What was prepared, and did not come to anything. Raises OSError."""
        _discard_successor(self.path, self.files)

    def quarantines(self, known: Sequence[Quarantine] = ()) -> tuple[Quarantine, ...]:
        """What was set aside, oldest first. What is `known` is not measured again: it never changes. Raises OSError."""
        before = {one.name: one for one in known}
        with self._moving:
            found = quarantine.names(self.path, self.files)
            return tuple(before.get(name) or quarantine.look(self.path, name, self.files) for name in found)

    def discard_quarantine(self, name: str) -> None:
        """Deletes what nobody needs any more. Raises ValueError for any other quarantine, OSError."""
        with self._moving:
            quarantine.discard(self.path, name, self.files)

    def free_bytes(self) -> int:
        """Space that this member may still use."""
        return self.files.free_bytes(self.path)

    def close(self) -> None:
        """Give the directory up."""
        with self._moving:
            if self._lock >= 0:
                self.files.close(self._lock)
                self._lock = -1


def _make_directories(path: Path, files: FileSystem) -> None:
    """At the first start; their names are durable when it returns. Those that were there are made durable as well, as
    far as this process may: one that was killed may have left them."""
    if files.exists(path / "identity"):
        return
    for new in [one for one in reversed((path, *path.parents)) if not files.exists(one)]:
        files.mkdir(new)
        files.sync_directory(new.parent)
    for parent in path.parents:
        with contextlib.suppress(OSError):  # others' directories; what is wrong with our disk is found in our own
            files.sync_directory(parent)


def _load_or_create(path: Path, name: str, files: FileSystem, new_incarnation: Callable[[], str]) -> Identity:
    file = path / "identity"
    if not files.exists(file):
        if orphans := [part for part in _DATA if files.exists(path / part)]:
            raise Corrupt(f"{path} holds {', '.join(orphans)} but no identity; it cannot be told whose data that is")
        identity = Identity(name=name, node_id=f"{name}-{new_incarnation()}")
        replace_file(files, file, encode_identity(identity))
        return identity
    identity = decode_identity(read_file(files, file))
    if identity.name != name:
        raise IdentityMismatch(f"{path} belongs to the member {identity.name!r}, not to {name!r}")
    if identity.node_id.rpartition("-")[0] != name:
        raise Corrupt(f"{path}: the node id {identity.node_id!r} is not one of {name!r}")
    return identity


def _finish_quarantine(path: Path, files: FileSystem, identity: Identity) -> Identity:
    if identity.pending_quarantine is None:
        raise StorageError("no quarantine is pending")
    target, successor = path / identity.pending_quarantine, path / _SUCCESSOR
    for part in _DATA:
        taken = identity.pending_successor and part in _PREPARED and not files.exists(successor / part)
        if files.exists(path / part) and not taken:
            files.rename(path / part, target / part)
    files.sync_directory(target)
    files.sync_directory(path)
    if identity.pending_successor:
        for part in _PREPARED:
            if files.exists(successor / part):
                files.rename(successor / part, path / part)
        files.sync_directory(path)
        _discard_successor(path, files)
    done = msgspec.structs.replace(identity, pending_quarantine=None, pending_successor=False)
    replace_file(files, path / "identity", encode_identity(done))
    return done


def _discard_successor(path: Path, files: FileSystem) -> None:
    if files.exists(path / _SUCCESSOR):
        remove_tree(files, path / _SUCCESSOR)
        files.sync_directory(path)


def _consume_clean_stop(path: Path, files: FileSystem) -> bool:
    """Was it marked? The mark is gone for good before anything else is written."""
    marker = path / "clean-stop"
    if not files.exists(marker):
        return False
    files.unlink(marker)
    files.sync_directory(path)
    return True
