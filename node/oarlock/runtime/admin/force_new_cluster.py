"""A frozen member becomes the first one of a new cluster, which begins with all that its log holds (rule 37).

Rules of this module: everything is prepared beside the member's data, which stays as it is; one step that is durable at
once makes the new cluster (storage/directory.py), and a crash before it has changed nothing; what cannot be applied
whole is refused, and the member stays frozen.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import NamedTuple

from oarlock.event_logging import log
from oarlock.machine.environment import Environment
from oarlock.machine.errors import CannotRestore, StateOutOfSpace, WrongState
from oarlock.machine.interface import StateMachine
from oarlock.machine.restore import restore
from oarlock.raft.configurations import NOTHING_PLACED
from oarlock.raft.types import NOBODY, Configuration, HardState, Member, NodeId, SnapshotMeta
from oarlock.runtime.admin.reset import Lifecycle, restart_participating, stop_participating
from oarlock.runtime.errors import OUTDATED, RequestError, disabled_by, disk_error, stopping
from oarlock.runtime.injected_dependencies import Host
from oarlock.runtime.node_state import NodeState
from oarlock.runtime.replica.state_hash_comparison import job_length
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.startup.crash_recovery import OpenedLog, copy_snapshot, open_log
from oarlock.storage import errors as storage_errors
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt
from oarlock.storage.frame import Frame
from oarlock.storage.snapshots import SnapshotStore, digest_file
from oarlock.storage.wal import Wal


class NewCluster(NamedTuple):
    cluster_id: str  # effective
    node_id: NodeId
    quarantine: str


async def recover_cluster(
    node: NodeState, life: Lifecycle, request_id: str, cluster_id: str, min_voters: int
) -> NewCluster:
    """Refused unless this very request froze the member, and its data can be read whole. The same request gets the same
    answer. Whether this is the right member, and the only one, `oarlock.wire.recovery_decision` says."""
    async with node.admin.lifecycle:
        identity = node.directory.identity
        if (done := identity.succession) is not None and done.request_id == request_id:
            return NewCluster(identity.cluster_id or "", identity.node_id, done.quarantine)
        if node.stopping:
            raise stopping()
        if identity.frozen is None or identity.frozen.request_id != request_id:
            why = f"the request {request_id} has not frozen this member, or another one has since"
            raise RequestError("not_frozen", why, retryable=False)
        if identity.frozen.survivor != identity.node_id:
            why = "this member was not told that its data shall go on: freeze it once more, with itself as the survivor"
            raise RequestError("not_chosen", why, retryable=False)
        if node.participation.log_summary is None:
            raise RequestError("replaying", "this member is still reading its log: try again shortly")
        if node.participation.log_summary.failure is not None:
            raise RequestError("unreadable", node.participation.log_summary.failure, retryable=False)
        if node.participation.log_summary.last_index == 0:
            raise RequestError("empty", "this member holds nothing of its cluster", retryable=False)
        effective = f"{cluster_id}+{node.host.token()}"
        me = Member(node.directory.new_node_id(), node.settings.peer_url, node.settings.client_url)
        configuration = Configuration(voters=(me,), min_voters=min_voters if min_voters > 1 else 0)
        await stop_participating(node, life)
        try:
            access_at = await _prepared(node, configuration)
        except BaseException:
            with contextlib.suppress(OSError):  # else the next try, or the next start, does it
                await asyncio.to_thread(node.directory.discard_successor)
            restart_participating(node, life)
            raise
        await _succeed(node, life, request_id, me.id, effective, access_at)
        restart_participating(node, life)
        done = node.directory.identity.succession
        assert done is not None, "it was written by `succeed`"
        log.warning("cluster_recovered", cluster_id=effective, node_id=me.id, quarantine=done.quarantine)
        return NewCluster(effective, me.id, done.quarantine)


async def _prepared(node: NodeState, configuration: Configuration) -> int:
    """See `prepare`. Raises RequestError."""
    try:
        return await asyncio.to_thread(prepare, node.directory, node.machine, configuration, node.settings, node.host)
    except CannotRestore as e:
        raise RequestError("cannot_recover", str(e), retryable=False) from e
    except (WrongState, Corrupt, *OUTDATED) as e:
        raise RequestError("cannot_recover", disabled_by(e).why, retryable=False) from e
    except (StateOutOfSpace, storage_errors.OutOfSpace) as e:
        raise RequestError("out_of_space", f"there is no room for the new cluster's state: {e}") from e
    except OSError as e:
        raise disk_error("the new cluster could not be written", e) from e


async def _succeed(
    node: NodeState, life: Lifecycle, request_id: str, node_id: NodeId, cluster_id: str, access_at: int
) -> None:
    """Where the disk refuses in the middle, the process ends: how much of it is done, the next start finds out. Raises
    RequestError."""
    before = node.directory.identity
    async with node.identity_writer.lock:  # or a note that is being saved would bring the old id back
        try:
            scope = node.settings.effective_scope
            await asyncio.to_thread(node.directory.succeed, request_id, node_id, cluster_id, access_at, scope)
        except OSError as e:
            refused = disk_error("the new cluster could not take the place of the old one", e)
            if refused.code != "out_of_space" or node.directory.identity is not before:
                node.fatal(f"{refused.message}; the next start goes on with it")
            else:
                restart_participating(node, life)
            raise refused from e


def prepare(
    directory: DataDirectory, machine: StateMachine, configuration: Configuration, settings: NodeSettings, host: Host
) -> int:
    """The first snapshot and the log of a new cluster, durable in `directory.successor`; the entry that turned access
    rights on or off last. Blocks.

    Raises as `recovery.recover` does, UnknownEntry and CannotApply for an entry that this version cannot apply, and
    CannotRestore."""
    files, home = directory.files, directory.successor
    opened = open_log(directory, settings.segment_bytes, host.nonce)
    opened.wal.close()
    directory.discard_successor()
    files.mkdir(home)
    files.sync_directory(directory.path)
    store = SnapshotStore(home / "snapshots", files)
    path = store.staging(SnapshotMeta(0, 0, 0, NOTHING_PLACED, 0, 0, ""))
    if opened.snapshot is not None:
        copy_snapshot(opened.store, opened.snapshot, path)
    environment = Environment.open(path, machine)
    try:
        _apply_all(environment, opened)
    finally:
        environment.close()
    done = restore(path, machine, configuration, wall_seconds=host.wall_ms() / 1000, keep_tokens=True)
    applied, placed, version = done.content
    digest, size = digest_file(path, files)
    meta = SnapshotMeta(applied.index, applied.term, applied.time_ms, placed, version, size, digest)
    store.publish(path, meta)
    wal, _ = Wal.open(home / "wal", files, segment_bytes=settings.segment_bytes, new_nonce=host.nonce)
    try:
        wal.append([Frame(HardState(meta.term, NOBODY, meta.index), (), meta)])
        wal.settle()
    finally:
        wal.close()
    return done.access_at


def _apply_all(environment: Environment, opened: OpenedLog) -> None:
    """Uncommitted entries, too: one may have been acknowledged by a leader that is lost."""
    entries = opened.entries
    while (index := environment.applied.index) < opened.last_index:
        at = index + 1 - entries[0].index
        job = environment.begin(entries[at : at + job_length(index + 1)])
        job.run(1.0, lambda: 0.0)  # all of it: nobody waits for the loop's turn
        job.commit()
