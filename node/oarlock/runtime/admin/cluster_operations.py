"""Implements the admin operations for bootstrap, membership changes and leadership transfer.

If an operation changes something, it returns only when the change is committed, or reports that the outcome is unknown.
The Raft core and the data directory, not this module, decide whether an operation is safe.
"""

import asyncio
from collections.abc import Callable, Sequence

import msgspec

from oarlock.base.event_logging import log
from oarlock.cluster.versions import OLDEST_SERVED_VERSION
from oarlock.machine.auth.tokens import SwitchAuth, encode_change
from oarlock.machine.command import MEMBER, Batch, Command, encode_batch
from oarlock.peers.client import HandshakeRejected, PeerDisconnected, PeerUnreachable
from oarlock.peers.transport import Transport
from oarlock.raft.core import Core
from oarlock.raft.errors import Busy, ConfigurationRefused, NotLeader, TransferRefused
from oarlock.raft.state import Role
from oarlock.raft.types import Configuration, Entry, EntryKind, HardState, Member, NodeId
from oarlock.runtime.driver import Driver
from oarlock.runtime.errors import AdminConflict, RequestError, not_leader, overloaded, unknown_outcome
from oarlock.runtime.lifecycle.owner import Lifecycle
from oarlock.storage.errors import OutOfSpace
from oarlock.storage.identity import BootstrapRecord
from oarlock.tls import Credentials

AUTH_INDEX = 3  # The index of the entry with which a bootstrap enables authentication, or records the opt-out.


async def bootstrap(
    lifecycle: Lifecycle,
    request_id: str,
    cluster_id: str,
    min_voters: int,
    *,
    force_empty: bool,
    authentication: bool | None,
) -> str:
    """Makes this Idle member the only voter of a new cluster, and returns the full cluster ID.

    Repeating a request returns the same result. The full ID is `cluster_id` plus a random suffix that is generated
    here. If two members are bootstrapped by accident, their clusters therefore have different IDs and can never merge.
    Without `force_empty`, a member that knows of an existing cluster rejects the request. See safety rule 16 (cluster
    ID binding). `BootstrapRequest` describes `authentication`.

    The member first stores the bootstrap request durably, and then writes the first entries. If the member crashes
    between these two steps, its next start finishes the bootstrap.
    """
    parts = lifecycle.parts
    if not force_empty and parts.directory.identity.cluster_id is None:
        await parts.bootstrap_guard.wait_for_contact()
    lifecycle.check_enabled()
    identity = parts.directory.identity
    if identity.bootstrap is not None:
        record = identity.bootstrap
        is_retry = (record.request_id, record.cluster_id, record.restored) == (request_id, cluster_id, None)
        if not is_retry or not record.has_same_auth(authentication) or identity.cluster_id is None:
            raise RequestError(
                "already_bootstrapped", "this member was bootstrapped by another request", retryable=False
            )
        await finish_bootstrap(lifecycle)
        return identity.cluster_id
    if identity.cluster_id is not None:
        why = f"this member already belongs to cluster {identity.cluster_id}; only an Idle member can be bootstrapped"
        raise RequestError("not_idle", why, retryable=False)
    if (driver := lifecycle.running_driver) is None:
        raise RequestError("replaying", "this member is still starting; try again shortly")
    try:
        await driver.initialize_log()
    except OutOfSpace:
        raise RequestError("out_of_space", "the log cannot be created because the disk is full") from None
    if not force_empty:
        parts.bootstrap_guard.check()
    full_cluster_id = f"{cluster_id}+{parts.host.token()}"
    record = BootstrapRecord(request_id, cluster_id, min_voters, authentication=authentication)
    access_at = 0 if authentication is None else AUTH_INDEX
    if not await parts.identity_writer.update(
        identity, cluster_id=full_cluster_id, bootstrap=record, access_at=access_at
    ):
        # The identity changed concurrently, because a cluster added this member or the same request was repeated.
        return await bootstrap(
            lifecycle, request_id, cluster_id, min_voters, force_empty=force_empty, authentication=authentication
        )
    await finish_bootstrap(lifecycle)
    return full_cluster_id


async def finish_bootstrap(lifecycle: Lifecycle) -> None:
    """Writes the first log entries, which make this member the only voter. Does nothing if no bootstrap is pending.

    Raises RequestError if the disk fails or is full. The bootstrap then stays pending. It is finished when the request
    is repeated, or by the periodic housekeeping.
    """
    async with lifecycle.parts.bootstrapping:
        try:
            await _finish_bootstrap(lifecycle)
        except OutOfSpace:
            why = "the disk is full; the bootstrap will continue when space is available"
            raise RequestError("out_of_space", why, outcome="unknown") from None


async def _finish_bootstrap(lifecycle: Lifecycle) -> None:
    parts = lifecycle.parts
    identity, driver = parts.directory.identity, lifecycle.running_driver
    record = identity.bootstrap
    if record is None or record.done or driver is None:
        return
    if driver.core.last_index == 0 and record.restored is not None:
        return  # This driver predates the restore. The next driver starts from the restored state.
    if driver.core.last_index == 0:
        settings = parts.settings
        own_member = Member(identity.node_id, settings.peer_url, settings.client_url)
        min_voters = record.min_voters if record.min_voters > 1 else 0
        configuration = Configuration(voters=(own_member,), min_voters=min_voters)
        entries = [Entry(1, 1, EntryKind.CONFIGURATION, 0, msgspec.msgpack.encode(configuration))]
        if record.authentication is not None:
            version = OLDEST_SERVED_VERSION if settings.hold_cluster_version else parts.machine.version
            entries += _auth_entries(version, parts.host.wall_ms(), on=record.authentication)
            lifecycle.auth.record_switch(AUTH_INDEX)
        await driver.bootstrap_log(HardState(1, identity.node_id, len(entries)), tuple(entries))
        log.info("cluster_bootstrapped", cluster_id=identity.cluster_id, min_voters=record.min_voters)
    await parts.identity_writer.update(bootstrap=msgspec.structs.replace(record, done=True))


def _auth_entries(cluster_version: int, wall_ms: int, *, on: bool) -> tuple[Entry, Entry]:
    """Returns the entries that follow the first configuration. See safety rule 36 (replicated permissions).

    An opt-out enables and disables authentication within one entry, which a held cluster version also records.
    """
    switches = (SwitchAuth(on=True),) if on else (SwitchAuth(on=True), SwitchAuth(on=False))
    commands = tuple(Command(encode_change(switch), by=MEMBER, of_access=True) for switch in switches)
    return (
        Entry(AUTH_INDEX - 1, 1, EntryKind.VERSION, 0, msgspec.msgpack.encode(cluster_version)),
        Entry(AUTH_INDEX, 1, EntryKind.COMMANDS, 0, encode_batch(Batch(wall_ms, commands))),
    )


async def change_configuration(
    lifecycle: Lifecycle,
    voters: Sequence[Member],
    learners: Sequence[Member],
    if_config: str,
    timeout_seconds: float,
    credentials: Credentials | None,
) -> str:
    """Changes the membership, and returns the ID of the final configuration once it is committed.

    Raises RequestError if the change fails. If the timeout expires before the change is committed, the error has the
    outcome `unknown`. See safety rule 14 (joint consensus).
    """
    core = _require_leader(lifecycle)
    known_ids = core.placed.configuration.member_ids
    for newcomer in [m for m in [*voters, *learners] if m.id not in known_ids]:
        await _dial(lifecycle.transport, core.node_id, credentials, newcomer)
    core = _require_leader(lifecycle)
    try:
        index, term = core.change_configuration(voters, learners, if_config, lifecycle.parts.host.monotonic())
    except NotLeader as e:
        raise not_leader(e.leader) from None
    except Busy as e:
        raise overloaded(str(e)) from None
    except ConfigurationRefused as e:
        raise RequestError(e.code, str(e), retryable=e.code in ("precondition_failed", "not_caught_up")) from None
    if core.placed.id == if_config:
        return if_config  # The request changes nothing, and this configuration is committed.
    _require_driver(lifecycle).wake()

    def is_committed() -> bool:
        committed = core.committed_placed
        return committed.index >= index and not committed.configuration.outgoing

    if not await _wait_until(lifecycle, is_committed, timeout_seconds):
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


async def transfer(lifecycle: Lifecycle, target: NodeId, timeout_seconds: float, reason: str) -> tuple[NodeId, int]:
    """Transfers leadership, and returns the new leader and its term once they are known. Raises RequestError."""
    core = _require_leader(lifecycle)
    if target == core.node_id:
        return core.node_id, core.term
    try:
        core.transfer(target, lifecycle.parts.host.monotonic(), reason)
    except NotLeader as e:
        raise not_leader(e.leader) from None
    except TransferRefused as e:
        raise RequestError("bad_target", str(e), retryable=False) from None
    _require_driver(lifecycle).wake()
    term = core.term

    def has_new_leader() -> bool:
        return core.term > term and core.leader != ""

    if not await _wait_until(lifecycle, has_new_leader, timeout_seconds, poll_seconds=0.02):
        why = f"the leadership transfer to {target} did not finish in time, but it may still succeed"
        raise RequestError("transfer_timeout", why, outcome="unknown")
    return core.leader, core.term


def _require_driver(lifecycle: Lifecycle) -> Driver:
    if (driver := lifecycle.running_driver) is None:
        raise RequestError("not_ready", f"this member is {lifecycle.appearance.state}: {lifecycle.appearance.reason}")
    return driver


def _require_leader(lifecycle: Lifecycle) -> Core:
    core = _require_driver(lifecycle).core
    if core.role is not Role.LEADER:
        raise not_leader(core.leader)
    return core


async def _dial(transport: Transport, leader: NodeId, credentials: Credentials | None, newcomer: Member) -> None:
    """Connects to a new member, and checks that the member has the expected node ID.

    The check runs before the membership change is proposed, so that a nonexistent member is never added. See also
    safety rule 13 (unique peer URLs and promotion).
    """
    try:
        await transport.dial(newcomer)
    except HandshakeRejected as e:
        why = f"{newcomer.id} at {newcomer.peer_url} rejected the handshake: {e}"
        # The status 503 means that the new member is starting or busy. Its error message asks for a retry.
        raise RequestError("member_refused", why, retryable=e.status == 503) from None
    except PeerUnreachable as e:
        hint = _certificate_hint(leader, credentials, newcomer, e)
        why = f"{newcomer.id} at {newcomer.peer_url} does not respond: {e}{hint}"
        raise RequestError("member_unreachable", why) from None


def _certificate_hint(leader: NodeId, credentials: Credentials | None, newcomer: Member, error: PeerUnreachable) -> str:
    """Returns a hint that the new member may have rejected the leader's certificate, or "" if that is unlikely.

    The hint is needed because a member that rejects a certificate disconnects without giving a reason.
    """
    if not newcomer.peer_url.startswith("https:") or not isinstance(error, PeerDisconnected):
        return ""
    period = "" if str(error).endswith(".") else "."
    hint = f"{period} The new member may have rejected the certificate of the leader {leader}"
    if credentials is not None and credentials.problems:
        return f"{hint}: {'. Also, '.join(credentials.problems)}"
    return (
        f"{hint}: check that the new member's --tls-ca contains the leader's CA, and look for handshake_failed in the"
        " new member's log"
    )


async def _wait_until(
    lifecycle: Lifecycle, predicate: Callable[[], bool], timeout_seconds: float, poll_seconds: float = 0.25
) -> bool:
    """Waits for `predicate` to hold, checking at each change of the member and every `poll_seconds`."""
    deadline = lifecycle.parts.host.monotonic() + timeout_seconds
    while not predicate():
        remaining_seconds = deadline - lifecycle.parts.host.monotonic()
        if remaining_seconds <= 0 or lifecycle.running_driver is None:
            return predicate()
        try:
            async with asyncio.timeout(min(remaining_seconds, poll_seconds)):
                await lifecycle.changed.wait()
        except TimeoutError:
            continue
    return True
