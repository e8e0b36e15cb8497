"""Takes one backup: it copies a member's snapshot to the store, and verifies that it can be restored.

* The snapshot includes every write that was already committed when the Job contacted the leader. If possible, the
  snapshot comes from a follower. If a member's snapshot fails or cannot be restored, the next member is tried.
* The snapshot is written and verified before the manifest is written. If an attempt is killed, it therefore leaves no
  manifest, and its directory does not count as a backup. The next attempt deletes the leftover files if the credentials
  permit that.
* If a manifest already exists, an earlier attempt has finished but its result was lost. The Job then reports the
  existing backup instead of taking a new one, provided that the snapshot is intact.
"""

import asyncio
import base64
import hashlib
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

import structlog

from oarlock.object_store.interface import BackupStore, ChecksumsRejected, ObjectExists, StoreError
from oarlock.wire.admin_models import Role, State, StatusResponse

from ...admin_client import MemberClient, MemberError
from ...state.observed import Endpoint
from ..job_protocol import MANIFEST, BackupManifest, JobOrder
from .stored_backups import AttemptFailed, check_owner, find_manifest, list_own_files, snapshot_name
from .verification import NOT_RESTORABLE, read_back, verify

__all__ = ["AttemptFailed", "Source", "choose_source", "take_backup"]

log = structlog.get_logger(__name__)

CATCH_UP_SECONDS = 20.0
CHUNK_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class Source:
    endpoint: Endpoint
    status: StatusResponse
    least_index: int  # the minimum log index of its snapshot


async def take_backup(
    order: JobOrder,
    endpoints: Sequence[Endpoint],
    members: MemberClient,
    store: BackupStore,
    now: Callable[[], datetime],
    progress: Callable[[int, int], None],
) -> BackupManifest:
    """Takes the backup and returns its manifest. Raises AttemptFailed, MemberError or StoreError."""
    if (existing := await _find_intact_backup(order, store)) is not None:
        return existing
    failed: dict[str, AttemptFailed | MemberError] = {}
    while True:
        await _delete_leftovers(order, store)
        source = await choose_source(members, endpoints, avoid=failed)
        if source.status.node_id in failed:
            raise failed[source.status.node_id]
        try:
            backup_manifest = await _take_from(order, source, members, store, now, progress)
            break
        except AttemptFailed as error:
            if error.reason != NOT_RESTORABLE:
                raise
            log.warning("backup_source_damaged", why=str(error))
            failed[source.status.node_id] = error
        except MemberError as error:
            if error.code not in ("snapshot_failed", "out_of_space"):
                raise
            failed[source.status.node_id] = error
    damaged = [node_id for node_id, cause in failed.items() if isinstance(cause, AttemptFailed)]
    backup_manifest = backup_manifest.model_copy(update={"damaged_sources": tuple(damaged)})
    _check_no_divergence(await _query_leader(members, endpoints))  # The members may have diverged during the copy.
    with suppress(ObjectExists):  # Another Pod of this Job may still be running, and may have written the manifest.
        await store.create(MANIFEST, backup_manifest.model_dump_json(indent=1).encode())
    if (
        await find_manifest(store) == backup_manifest
        and await store.size(backup_manifest.file) == backup_manifest.size_bytes
    ):
        return backup_manifest
    if (existing := await _find_intact_backup(order, store)) is None:
        raise AttemptFailed("NotVerified", f"{store.location} does not contain the backup that was just written")
    return existing


async def _delete_leftovers(order: JobOrder, store: BackupStore) -> None:
    for name in await list_own_files(order, store):
        try:
            await store.delete(name)
        except StoreError as error:  # The credentials may not permit deletes. The new snapshot has a different name.
            log.warning("backup_leftover_kept", why=str(error))


async def _take_from(
    order: JobOrder,
    source: Source,
    members: MemberClient,
    store: BackupStore,
    now: Callable[[], datetime],
    progress: Callable[[int, int], None],
) -> BackupManifest:
    """Stores and verifies the snapshot of one member."""
    if order.cluster_id not in ("", source.status.cluster_id):
        why = (
            f"the backup was started for the cluster ID {order.cluster_id}, but the members report the cluster ID "
            f"{source.status.cluster_id}"
        )
        raise AttemptFailed("ClusterChanged", why)
    try:
        backup_manifest = await _copy_snapshot(order, source, members, store, now, progress)
    except ChecksumsRejected as error:
        log.warning("backup_checksums_rejected", why=str(error))
        backup_manifest = await _copy_snapshot(order, source, members, store, now, progress)
    return backup_manifest.model_copy(update={"unchecked": await verify(store, backup_manifest)})


async def choose_source(members: MemberClient, endpoints: Sequence[Endpoint], avoid: Collection[str] = ()) -> Source:
    """Returns a member that has applied every entry committed so far. Raises AttemptFailed or MemberError.

    The member is a follower whose node ID is not in `avoid`, or else the leader.
    """
    responses = await _query_members(members, endpoints)
    leader, status = _find_leader(responses)
    _check_no_divergence(status)
    barrier = await members.barrier(leader)
    fit = [
        (endpoint, member_status)
        for endpoint, member_status in responses
        if member_status.state is State.PARTICIPATING
        and member_status.cluster_id == status.cluster_id
        and member_status.node_id != status.node_id
    ]
    for endpoint, candidate_status in sorted(fit, key=lambda pair: -pair[1].applied_index):
        if candidate_status.node_id not in avoid and await _wait_for_index(members, endpoint, barrier.index):
            return Source(endpoint, candidate_status, barrier.index)
    return Source(leader, status, barrier.index)


async def _copy_snapshot(
    order: JobOrder,
    source: Source,
    members: MemberClient,
    store: BackupStore,
    now: Callable[[], datetime],
    progress: Callable[[int, int], None],
) -> BackupManifest:
    digest, sent, broken = hashlib.sha256(), 0, None
    async with members.snapshot_file(source.endpoint, source.status.state_bytes) as response:
        headers = response.headers
        size, index = int(headers["content-length"]), int(headers["oarlock-snapshot-index"])
        if index < source.least_index:
            raise AttemptFailed(
                "Outdated",
                f"{source.status.node_id} returned a snapshot that lacks writes from before the backup started",
            )

        async def chunks() -> AsyncIterator[bytes]:
            nonlocal sent, broken
            try:
                async for chunk in response.aiter_raw(CHUNK_BYTES):
                    digest.update(chunk)
                    sent += len(chunk)
                    progress(sent, size)
                    yield chunk
            except Exception as error:
                broken = error
                raise

        name = snapshot_name(order)
        try:
            await store.write(name, chunks(), size)
        except Exception:
            if broken is not None:  # The download failed, so the store's error is only a consequence.
                raise MemberError(
                    f"the download from {source.status.node_id} was interrupted: {broken or type(broken).__name__}"
                ) from broken
            raise
        desired = headers["repr-digest"].removeprefix("sha-256=:").removesuffix(":")
        if sent != size or base64.b64encode(digest.digest()).decode() != desired:
            raise AttemptFailed("Damaged", f"the snapshot that {source.status.node_id} sent does not match its digest")
        return BackupManifest(
            backup=order.backup,
            uid=order.uid,
            cluster=order.cluster,
            file=name,
            size_bytes=size,
            sha256=digest.hexdigest(),
            index=index,
            term=int(headers["oarlock-snapshot-term"]),
            revision=int(headers.get("oarlock-snapshot-revision", 0)),
            cluster_id=source.status.cluster_id or "",
            version=source.status.version,
            source=source.status.node_id,
            taken_at=now().strftime("%Y-%m-%dT%H:%M:%SZ"),
            owner=order.owned_by,
            spec=order.spec,
            access_rights=source.status.access_rights,
            kubernetes=order.kubernetes,
        )


async def _find_intact_backup(order: JobOrder, store: BackupStore) -> BackupManifest | None:
    """Returns the stored backup if it is intact. A damaged backup is deleted only if this RaftBackup wrote it."""
    backup_manifest = await find_manifest(store)
    if backup_manifest is not None:
        check_owner(order, store, backup_manifest)
        earlier = bool(order.uid) and backup_manifest.uid != order.uid
        if earlier and order.owner is None:
            raise AttemptFailed(
                "Exists", f"{store.location} already contains a different backup: {backup_manifest.backup}"
            )
        try:
            await read_back(store, backup_manifest)
        except AttemptFailed:
            if earlier:  # The cluster's data may have changed, so the backup is not taken again.
                raise
        else:
            return backup_manifest
    if await store.size(MANIFEST) is not None:
        await store.delete(MANIFEST)
    return None


async def _query_members(members: MemberClient, endpoints: Sequence[Endpoint]) -> list[tuple[Endpoint, StatusResponse]]:
    """Returns the status of each member that responds. Raises AttemptFailed if none does."""
    results = await asyncio.gather(*(members.status(endpoint) for endpoint in endpoints), return_exceptions=True)
    responses = [
        (endpoint, result)
        for endpoint, result in zip(endpoints, results, strict=True)
        if isinstance(result, StatusResponse)
    ]
    if not responses:
        why = "; ".join(f"{endpoint.ip}: {result}" for endpoint, result in zip(endpoints, results, strict=True))
        raise AttemptFailed("NoMember", f"no member responded: {why or 'the cluster has no members'}")
    return responses


async def _query_leader(members: MemberClient, endpoints: Sequence[Endpoint]) -> StatusResponse:
    return _find_leader(await _query_members(members, endpoints))[1]


def _find_leader(responses: list[tuple[Endpoint, StatusResponse]]) -> tuple[Endpoint, StatusResponse]:
    leading = [pair for pair in responses if pair[1].role is Role.LEADER]
    if not leading:
        raise AttemptFailed(
            "NoLeader",
            "no member that responded is the leader: the cluster has no quorum, or an election is in progress",
        )
    return max(leading, key=lambda pair: pair[1].term)


def _check_no_divergence(leader: StatusResponse) -> None:
    """Raises AttemptFailed if the members' states have diverged, because the correct state is then unknown."""
    others = sorted(node_id for node_id, peer in leader.peers.items() if peer.diverged)
    if others:
        raise AttemptFailed(
            "StatesDiffer",
            f"the state of {', '.join(others)} has diverged from the leader's state: see the RaftCluster's conditions",
        )


async def _wait_for_index(members: MemberClient, endpoint: Endpoint, index: int) -> bool:
    """Returns True if the member applies the log up to `index` within CATCH_UP_SECONDS."""
    try:
        async with asyncio.timeout(CATCH_UP_SECONDS):
            while (await members.status(endpoint)).applied_index < index:  # noqa: ASYNC110  # It polls another process.
                await asyncio.sleep(0.2)
            return True
    except MemberError, TimeoutError:
        return False
