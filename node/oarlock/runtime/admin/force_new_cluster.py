"""Turns a frozen member into the first member of a new cluster, whose state includes every entry in the member's log.

Invariants, from safety rule 37 (quorum recovery):
* The new cluster is prepared in separate files, so the member's existing data is not modified.
* One atomic, durable step creates the new cluster (see storage/directory.py). A crash before that step changes nothing.
* If the log cannot be applied completely, the request is rejected and the member stays frozen.
"""

import asyncio
import contextlib
from functools import partial
from pathlib import Path
from typing import NamedTuple

from oarlock.base.event_logging import log
from oarlock.cluster.revision_jump import DEFAULT_JUMP, RevisionJump
from oarlock.machine.environment import Environment
from oarlock.machine.errors import CannotRestore, StateOutOfSpace, WrongState
from oarlock.machine.integrity.verify import inspect
from oarlock.machine.interface import StateMachine
from oarlock.machine.restore import restore
from oarlock.raft.configurations import NOTHING_PLACED
from oarlock.raft.types import NOBODY, Configuration, HardState, Member, NodeId, SnapshotMeta
from oarlock.runtime.errors import OUTDATED, RequestError, disabled_by, disk_error
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.lifecycle.owner import Lifecycle
from oarlock.runtime.lifecycle.parts import Parts
from oarlock.runtime.replica.state_hash_comparison import job_length
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.startup.opened_log import OpenedLog, open_log
from oarlock.runtime.state.durable_state import DurableState, open_checkpoint, roll_back
from oarlock.runtime.state.files import copy_snapshot
from oarlock.storage import errors as storage_errors
from oarlock.storage.checkpoint_record import Checkpoint
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt
from oarlock.storage.frame import Frame
from oarlock.storage.snapshots import SnapshotStore, digest_file
from oarlock.storage.wal import Wal


class NewCluster(NamedTuple):
    cluster_id: str  # the effective cluster ID, including its random suffix
    node_id: NodeId
    quarantine: str


async def recover_cluster(
    lifecycle: Lifecycle, request_id: str, cluster_id: str, min_voters: int, jump: RevisionJump
) -> NewCluster:
    """Creates a new cluster from this member's data. Repeating a request returns the same result.

    The request is rejected if the member was frozen under a different request ID, or if any of the data is unreadable.
    The new cluster starts from the data of one member, called the survivor. `oarlock.quorum_recovery.decision` chooses
    the survivor.
    """
    parts = lifecycle.parts
    async with lifecycle.exclusive:
        identity = parts.directory.identity
        if (succession := identity.succession) is not None and succession.request_id == request_id:
            return NewCluster(identity.cluster_id or "", identity.node_id, succession.quarantine)
        lifecycle.check_alive()
        if identity.frozen is None or identity.frozen.request_id != request_id:
            why = (
                f"this member is not frozen by the request {request_id}; a later request may have replaced or ended the"
                " freeze"
            )
            raise RequestError("not_frozen", why, retryable=False)
        if identity.frozen.survivor != identity.node_id:
            why = (
                "this member was not chosen as the survivor, whose data the new cluster starts from; freeze this member"
                " again, and name it as the survivor"
            )
            raise RequestError("not_chosen", why, retryable=False)
        if lifecycle.participation.log_summary is None:
            raise RequestError("replaying", "this member is still reading its log; try again shortly")
        if lifecycle.participation.log_summary.failure is not None:
            raise RequestError("unreadable", lifecycle.participation.log_summary.failure, retryable=False)
        if lifecycle.participation.log_summary.last_index == 0:
            raise RequestError("empty", "this member has no data to recover the cluster from", retryable=False)
        full_cluster_id = f"{cluster_id}+{parts.host.token()}"
        own_member = Member(parts.directory.new_node_id(), parts.settings.peer_url, parts.settings.client_url)
        configuration = Configuration(voters=(own_member,), min_voters=min_voters if min_voters > 1 else 0)
        async with lifecycle.restarting("for a quorum recovery"):
            try:
                access_at = await _prepare_in_thread(parts, configuration, jump)
            except Exception:
                with contextlib.suppress(OSError):  # If this fails, the cleanup happens at the next attempt or restart.
                    await asyncio.to_thread(parts.directory.discard_successor)
                raise
            scope = parts.settings.effective_scope
            await lifecycle.replace_data(
                partial(
                    parts.directory.switch_to_successor, request_id, own_member.id, full_cluster_id, access_at, scope
                ),
                "recovery",
                "the data directory could not be switched to the new cluster",
            )
        succession = parts.directory.identity.succession
        assert succession is not None, "`switch_to_successor` records the recovery in the identity file"
        log.warning(
            "cluster_recovered", cluster_id=full_cluster_id, node_id=own_member.id, quarantine=succession.quarantine
        )
        return NewCluster(full_cluster_id, own_member.id, succession.quarantine)


async def _prepare_in_thread(parts: Parts, configuration: Configuration, jump: RevisionJump) -> int:
    """Runs `prepare` in a thread, and converts its errors to RequestError."""
    try:
        return await asyncio.to_thread(
            prepare, parts.directory, parts.machine, configuration, parts.settings, parts.host, jump
        )
    except CannotRestore as e:
        raise RequestError("cannot_recover", str(e), retryable=False) from e
    except (WrongState, Corrupt, *OUTDATED) as e:
        raise RequestError("cannot_recover", disabled_by(e).why, retryable=False) from e
    except (StateOutOfSpace, storage_errors.OutOfSpace) as e:
        raise RequestError("out_of_space", f"there is not enough space for the new cluster's state: {e}") from e
    except OSError as e:
        raise disk_error("the new cluster's data could not be written", e) from e


def prepare(
    directory: DataDirectory,
    machine: StateMachine,
    configuration: Configuration,
    settings: NodeSettings,
    host: Host,
    jump: RevisionJump = DEFAULT_JUMP,
) -> int:
    """Durably writes the first snapshot and the log of a new cluster to `directory.successor`. This function blocks.

    Returns the index of the last entry that enabled or disabled authentication. Raises CannotRestore, or any error that
    `crash_recovery.recover` raises. Raises UnknownEntry or CannotApply for an entry that this version cannot apply.
    """
    files, successor_path = directory.files, directory.successor
    opened = open_log(directory, settings.tuning.segment_bytes, host.nonce)
    opened.wal.close()
    directory.discard_successor()
    files.mkdir(successor_path)
    files.sync_directory(directory.path)
    store = SnapshotStore(successor_path / "snapshots", files)
    path = store.staging(SnapshotMeta(0, 0, 0, NOTHING_PLACED, 0, 0, ""))
    opened = opened.without_checkpoint() or opened  # Unlike the state file, a snapshot has a digest.
    if isinstance(opened.base, Checkpoint):
        _copy_checkpoint(directory, opened.base, machine, path)
    elif opened.snapshot is not None:
        copy_snapshot(opened.store, opened.snapshot, path)
    environment = Environment.open(path, machine)
    try:
        _apply_all(environment, opened)
    finally:
        environment.close()
    restored = restore(path, machine, configuration, wall_seconds=host.wall_ms() / 1000, keep_tokens=True, jump=jump)
    applied, placed, version = restored.content
    digest, size = digest_file(path, files)
    meta = SnapshotMeta(applied.index, applied.term, applied.time_ms, placed, version, size, digest)
    store.publish(path, meta)
    wal, _ = Wal.open(successor_path / "wal", files, segment_bytes=settings.tuning.segment_bytes, new_nonce=host.nonce)
    try:
        wal.append([Frame(HardState(meta.term, NOBODY, meta.index), (), meta)])
        wal.write_watermark()
    finally:
        wal.close()
    return restored.access_at


def _copy_checkpoint(directory: DataDirectory, record: Checkpoint, machine: StateMachine, path: Path) -> None:
    """Writes a compact copy of the checkpoint. A copy of the whole file would carry deleted data into backups."""
    DurableState(directory).resume(record)
    inspect(roll_back(directory, record), machine)  # LMDB can crash on a damaged page.
    with contextlib.closing(open_checkpoint(directory, record, machine)) as environment:
        environment.copy_to(path)


def _apply_all(environment: Environment, opened: OpenedLog) -> None:
    """Applies all entries, even if they are not known to be committed.

    Before the old cluster lost its quorum, its leader may have committed these entries and acknowledged them to
    clients.
    """
    entries = opened.entries
    while (index := environment.applied.index) < opened.last_index:
        offset = index + 1 - entries[0].index
        job = environment.begin(entries[offset : offset + job_length(index + 1)])
        job.run(1.0, lambda: 0.0)  # This clock never advances, so the whole job runs in one call, off the event loop.
        job.commit()
