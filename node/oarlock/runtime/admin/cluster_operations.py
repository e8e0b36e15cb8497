"""Implements the admin operations for bootstrap, membership changes, leadership transfer and read barriers.

If an operation changes something, it returns only when the change is committed, or reports that the outcome is unknown.
The Raft core and the data directory, not this module, decide whether an operation is safe.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import msgspec

from oarlock.base.event_logging import log
from oarlock.peers.client import HandshakeRejected, PeerDisconnected, PeerUnreachable
from oarlock.raft.core import Core
from oarlock.raft.errors import Busy, ConfigurationRefused, NotLeader, TransferRefused
from oarlock.raft.state import Role
from oarlock.raft.types import Configuration, Entry, EntryKind, HardState, Member, NodeId
from oarlock.runtime.driver import Driver
from oarlock.runtime.errors import AdminConflict, RequestError, no_leader, not_leader, overloaded, unknown_outcome
from oarlock.storage.errors import OutOfSpace
from oarlock.storage.identity import BootstrapRecord

if TYPE_CHECKING:
    from oarlock.runtime.node import Node


async def bootstrap(node: Node, request_id: str, cluster_id: str, min_voters: int, *, force_empty: bool) -> str:
    """Makes this Idle member the only voter of a new cluster, and returns the full cluster ID.

    Repeating a request returns the same result. The full ID is `cluster_id` plus a random suffix that is generated
    here. If two members are bootstrapped by accident, their clusters therefore have different IDs and can never merge.
    Without `force_empty`, a member that knows of an existing cluster rejects the request. See safety rule 16 (cluster
    ID binding).

    The member first stores the bootstrap request durably, and then writes the first log entry. If the member crashes
    between these two steps, its next start finishes the bootstrap.
    """
    if not force_empty and node.cluster_id is None:
        await node.bootstrap_guard.wait_for_contact()
    if node.participation.disabled is not None:
        raise node.participation.disabled.rejection
    identity = node.directory.identity
    if identity.bootstrap is not None:
        record = identity.bootstrap
        is_retry = (record.request_id, record.cluster_id, record.restored) == (request_id, cluster_id, None)
        if not is_retry or identity.cluster_id is None:
            raise RequestError(
                "already_bootstrapped", "this member was bootstrapped by another request", retryable=False
            )
        await finish_bootstrap(node)
        return identity.cluster_id
    if identity.cluster_id is not None:
        why = f"this member already belongs to cluster {identity.cluster_id}; only an Idle member can be bootstrapped"
        raise RequestError("not_idle", why, retryable=False)
    if node.driver is None or node.driver.halted:
        raise RequestError("replaying", "this member is still starting; try again shortly")
    try:
        await node.driver.initialize_log()
    except OutOfSpace:
        raise RequestError("out_of_space", "the log cannot be created because the disk is full") from None
    if not force_empty:
        node.bootstrap_guard.check()
    full_cluster_id = f"{cluster_id}+{node.host.token()}"
    record = BootstrapRecord(request_id, cluster_id, min_voters)
    if not await node.identity_writer.update(identity, cluster_id=full_cluster_id, bootstrap=record):
        # The identity changed concurrently, because a cluster added this member or the same request was repeated.
        return await bootstrap(node, request_id, cluster_id, min_voters, force_empty=force_empty)
    await finish_bootstrap(node)
    return full_cluster_id


async def finish_bootstrap(node: Node) -> None:
    """Writes the first log entry, a configuration with only this member. Does nothing if no bootstrap is pending.

    Raises RequestError if the disk fails or is full. The bootstrap then stays pending. It is finished when the request
    is repeated, or by the periodic housekeeping.
    """
    async with node.admin.bootstrapping:
        try:
            await _finish_bootstrap(node)
        except OutOfSpace:
            why = "the disk is full; the bootstrap will continue when space is available"
            raise RequestError("out_of_space", why, outcome="unknown") from None


async def _finish_bootstrap(node: Node) -> None:
    identity, driver = node.directory.identity, node.driver
    record = identity.bootstrap
    if record is None or record.done or driver is None or driver.halted:
        return
    if driver.core.last_index == 0 and record.restored is not None:
        return  # This driver predates the restore. The next driver starts from the restored state.
    if driver.core.last_index == 0:
        settings = node.settings
        own_member = Member(identity.node_id, settings.peer_url, settings.client_url)
        min_voters = record.min_voters if record.min_voters > 1 else 0
        configuration = Configuration(voters=(own_member,), min_voters=min_voters)
        entry = Entry(1, 1, EntryKind.CONFIGURATION, 0, msgspec.msgpack.encode(configuration))
        hard_state = HardState(1, identity.node_id, 1)
        await driver.bootstrap_log(hard_state, (entry,))
        log.info("cluster_bootstrapped", cluster_id=identity.cluster_id, min_voters=record.min_voters)
    await node.identity_writer.update(bootstrap=msgspec.structs.replace(record, done=True))


async def change_configuration(
    node: Node, voters: Sequence[Member], learners: Sequence[Member], if_config: str, timeout_seconds: float
) -> str:
    """Changes the membership, and returns the ID of the final configuration once it is committed.

    Raises RequestError if the change fails. If the timeout expires before the change is committed, the error has the
    outcome `unknown`. See safety rule 14 (joint consensus).
    """
    core = _require_leader(node)
    known_ids = {m.id for group in _groups(core.placed.configuration) for m in group}
    for newcomer in [m for m in [*voters, *learners] if m.id not in known_ids]:
        await _dial(node, newcomer)
    core = _require_leader(node)
    try:
        index, term = core.change_configuration(voters, learners, if_config, node.host.monotonic())
    except NotLeader as e:
        raise not_leader(e.leader) from None
    except Busy as e:
        raise overloaded(str(e)) from None
    except ConfigurationRefused as e:
        raise RequestError(e.code, str(e), retryable=e.code in ("precondition_failed", "not_caught_up")) from None
    if core.placed.id == if_config:
        return if_config  # The request changes nothing, and this configuration is committed.
    _require_driver(node).wake()

    def is_committed() -> bool:
        committed = core.committed_placed
        return committed.index >= index and not committed.configuration.outgoing

    if not await _wait_until(node, is_committed, timeout_seconds):
        raise unknown_outcome(
            "timeout",
            "the membership change was not committed in time, but it may be committed later; check the configuration",
        )
    # The entry may have left memory, but only a leader of a later term can have replaced it.
    known_term = term if core.term == term else core.term_at(index)
    if known_term is None:
        why = (
            "this member's log was compacted before the outcome of the membership change was known; check the"
            " configuration"
        )
        raise unknown_outcome("snapshot_installed", why)
    if known_term != term:
        raise AdminConflict("superseded", "the membership change was not applied, because another leader overwrote it")
    return core.committed_placed.id


async def transfer(node: Node, target: NodeId, timeout_seconds: float) -> tuple[NodeId, int]:
    """Transfers leadership, and returns the new leader and its term once they are known. Raises RequestError."""
    core = _require_leader(node)
    if target == core.node_id:
        return core.node_id, core.term
    try:
        core.transfer(target, node.host.monotonic())
    except NotLeader as e:
        raise not_leader(e.leader) from None
    except TransferRefused as e:
        raise RequestError("bad_target", str(e), retryable=False) from None
    _require_driver(node).wake()
    term = core.term

    def has_new_leader() -> bool:
        return core.term > term and core.leader != ""

    if not await _wait_until(node, has_new_leader, timeout_seconds, poll_seconds=0.02):
        why = f"the leadership transfer to {target} did not finish in time, but it may still succeed"
        raise RequestError("transfer_timeout", why, outcome="unknown")
    return core.leader, core.term


async def barrier(node: Node, timeout_seconds: float) -> tuple[int, int]:
    """Waits until this member has applied every entry that was committed before the call.

    Returns the index and term of the applied state. Raises RequestError.
    """
    try:
        async with asyncio.timeout(timeout_seconds):
            await node.read()
    except TimeoutError:
        raise no_leader("timed out while waiting for a quorum to confirm the leader") from None
    applied = node.environment.applied
    return applied.index, applied.term


def _require_driver(node: Node) -> Driver:
    if node.driver is None or node.participation.disabled is not None:
        why = (
            node.participation.disabled.why
            if node.participation.disabled is not None
            else "this member is still reading its log"
        )
        raise RequestError("not_ready", why)
    return node.driver


def _require_leader(node: Node) -> Core:
    core = _require_driver(node).core
    if core.role is not Role.LEADER:
        raise not_leader(core.leader)
    return core


async def _dial(node: Node, newcomer: Member) -> None:
    """Connects to a new member, and checks that the member has the expected node ID.

    The check runs before the membership change is proposed, so that a nonexistent member is never added. See also
    safety rule 13 (unique peer URLs and promotion).
    """
    try:
        await node.transport.dial(newcomer)
    except HandshakeRejected as e:
        why = f"{newcomer.id} at {newcomer.peer_url} rejected the handshake: {e}"
        # The status 503 means that the new member is starting or busy. Its error message asks for a retry.
        raise RequestError("member_refused", why, retryable=e.status == 503) from None
    except PeerUnreachable as e:
        why = f"{newcomer.id} at {newcomer.peer_url} does not respond: {e}{_certificate_hint(node, newcomer, e)}"
        raise RequestError("member_unreachable", why) from None


def _certificate_hint(node: Node, newcomer: Member, error: PeerUnreachable) -> str:
    """Returns a hint that the new member may have rejected the leader's certificate, or "" if that is unlikely.

    The hint is needed because a member that rejects a certificate disconnects without giving a reason.
    """
    if not newcomer.peer_url.startswith("https:") or not isinstance(error, PeerDisconnected):
        return ""
    period = "" if str(error).endswith(".") else "."
    hint = f"{period} The new member may have rejected the certificate of the leader {node.node_id}"
    if node.credentials is not None and node.credentials.problems:
        return f"{hint}: {'. Also, '.join(node.credentials.problems)}"
    return (
        f"{hint}: check that the new member's --tls-ca contains the leader's CA, and look for handshake_failed in the"
        " new member's log"
    )


async def _wait_until(
    node: Node, predicate: Callable[[], bool], timeout_seconds: float, poll_seconds: float = 0.25
) -> bool:
    """Waits for the predicate `predicate` to hold, checking whenever `node.changed` is set and every `poll_seconds`."""
    deadline = node.host.monotonic() + timeout_seconds
    while not predicate():
        remaining_seconds = deadline - node.host.monotonic()
        if remaining_seconds <= 0 or node.participation.disabled is not None or node.stopping:
            return predicate()
        try:
            async with asyncio.timeout(min(remaining_seconds, poll_seconds)):
                await node.changed.wait()
        except TimeoutError:
            continue
    return True


def _groups(configuration: Configuration) -> tuple[tuple[Member, ...], ...]:
    return configuration.voters, configuration.learners, configuration.outgoing
