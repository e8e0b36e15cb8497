"""Implements the members' admin API on a `Sim`, with the preconditions and error codes of the real API."""

from collections.abc import AsyncGenerator
from itertools import combinations
from typing import TYPE_CHECKING, NamedTuple

from pydantic import BaseModel
from tests.operator import oracles
from tests.operator.fake import raft, recovery, tls
from tests.operator.fake.auth import AccessCalls, AuthState
from tests.operator.fake.raft import Disk, Group

from oarlock.api.stand_in import blocked_status
from oarlock.cluster.quorum_size import quorum
from oarlock.cluster.releases import is_previous_release
from oarlock.cluster.token import token_id
from oarlock.quorum_recovery.steps import AdminCall
from oarlock.wire import admin_models
from oarlock.wire.admin_models import Drain, MemberModel, Role, State
from oarlock_operator import names
from oarlock_operator.admin_client import MemberError
from oarlock_operator.api.base import Manifest
from oarlock_operator.api.status import BLOCKED
from oarlock_operator.state.observed import Endpoint
from oarlock_operator.state.tls_stage import stage_of_template

if TYPE_CHECKING:
    from tests.operator.fake.cluster import Sim

LAST_HEARTBEAT_SECONDS = 1.5  # A fault is already this old when a test injects it, so the next reconcile can see it.
STORAGE = admin_models.StorageModel(healthy=True, free_bytes=1, wal_bytes=1, cut_bytes=0, low_on_space=False)


class Freeze(NamedTuple):
    """When a member's disk blocked it, and its last status. tests/chaos/test_blocked_loop.py compares a real member."""

    since: float
    last: admin_models.StatusResponse


class FakeMembers(AccessCalls):
    """Replaces the operator's admin client, and records the responses in `operator_view` for the checkers."""

    def __init__(self, sim: Sim, operator_view: oracles.OperatorView | None = None):
        self.sim = sim
        self.operator_view = operator_view or oracles.OperatorView()

    async def status(self, endpoint: Endpoint) -> admin_models.StatusResponse:
        self.operator_view.statuses.pop(endpoint.ip, None)
        self.operator_view.barrier = None
        self.operator_view.record_lease(self.sim)
        await self.sim.before("status", "Member", endpoint.ip)
        pod, disk = self._connect(endpoint)
        response = self.sim.deliver_status(pod, status(self.sim, pod, disk))
        self.operator_view.statuses[endpoint.ip] = response
        if response.drain in (Drain.ANNOUNCED, Drain.DRAINING):
            self.operator_view.waits_for_drain(self.sim)
        return response

    async def barrier(self, endpoint: Endpoint) -> admin_models.BarrierResponse:
        self.operator_view.barrier = None
        await self.sim.before("barrier", "Member", endpoint.ip)
        pod, disk = self._at(endpoint)
        group = self.sim.groups.get(disk.cluster_id)
        if group is not None and group.leader not in ("", disk.node_id):  # A follower asks its leader.
            up = self.sim.up(group)
            is_hung = self.sim.impaired.get(pod["metadata"]["name"]) == "disk_hung"
            if is_hung or not {disk.node_id, group.leader} <= up or not group.has_quorum(up):
                raise MemberError("no quorum has confirmed the leader", "no_leader", 503)
        else:
            group, disk = self._leader(endpoint)
            self.operator_view.barrier = (disk.node_id, group.term)
        return admin_models.BarrierResponse(index=group.index, term=group.term)

    async def watch_new_entry(self, leader: Endpoint) -> AsyncGenerator[tuple[int, admin_models.StatusResponse]]:
        """Replication takes no time here, so there is only one report. It does not change the operator's view."""
        await self.sim.before("new entry", "Member", leader.ip)
        pod, disk = self._at(leader)
        if (group := self.sim.groups.get(disk.cluster_id)) is not None and group.leader == disk.node_id:
            raft.write(group, self.sim.logs(group), self.sim.up(group))
        yield disk.log, status(self.sim, pod, disk)

    async def bootstrap(
        self, endpoint: Endpoint, request: admin_models.BootstrapRequest
    ) -> admin_models.BootstrapResponse:
        await self.sim.before("bootstrap", "Member", endpoint.ip)
        pod, disk = self._at(endpoint)
        if disk.cluster_id:
            if disk.cluster_id.startswith(f"{request.cluster_id}+"):
                return admin_models.BootstrapResponse(cluster_id=disk.cluster_id, node_id=disk.node_id)
            raise MemberError("is not Idle", "not_idle", 409)
        if request.authentication is not None and is_previous_release(self.sim.version_of(pod)):
            raise MemberError("authentication: Extra inputs are not permitted", "bad_request", 400)
        oracles.check_bootstrap(self.sim, self.operator_view, disk, request)
        self.sim.auth_state = AuthState(on=bool(request.authentication), is_opted_out=request.authentication is False)
        disk.cluster_id = f"{request.cluster_id}+{self.sim.rng.getrandbits(64):016x}"
        disk.log = 1
        name = pod["metadata"]["name"]
        cluster_key = (
            pod["metadata"]["labels"][names.CLUSTER_LABEL],
            pod["metadata"]["namespace"],
            name,
            stage_of_template(pod).scheme,
        )
        seed = MemberModel(
            id=disk.node_id, peer_url=names.peer_url(*cluster_key), client_url=names.client_url(*cluster_key)
        )
        group = Group(disk.cluster_id, [seed], min_voters=request.min_voters, leader=disk.node_id)
        self.sim.groups = {disk.cluster_id: group}
        if request.min_voters <= 1:
            group.min_voters = 0
        self._done(f"bootstrap {name}")
        return admin_models.BootstrapResponse(cluster_id=disk.cluster_id, node_id=disk.node_id)

    async def configure(
        self, endpoint: Endpoint, request: admin_models.ConfigurationRequest
    ) -> admin_models.ConfigurationResponse:
        await self.sim.before("configure", "Member", endpoint.ip)
        oracles.check_membership_request(self.sim, self.operator_view, request)
        group, leader = self._leader(endpoint)
        if not group.committed or group.outgoing or request.if_config != group.model().id:
            raise MemberError("another configuration", "precondition_failed", 412)
        oracles.check_membership_change(self.sim, self.operator_view, group, request)
        up = self.sim.up(group)
        voters, learners = request.voters, request.learners
        if any(m.id in group.tombstones for m in (*voters, *learners)):
            raise MemberError("its id is tombstoned", "tombstoned", 409)
        if shared_addresses(voters, learners) - shared_addresses(group.voters, group.learners):
            raise MemberError("another voter has this address", "address_taken", 409)
        known = {m.id for m in group.voters}
        if any(m.id not in known for m in voters):
            raise MemberError("a voter is not caught up", "not_caught_up", 425)
        if len(up & {m.id for m in voters}) < quorum(len(voters)):
            raise MemberError("would lose the quorum", "would_lose_quorum", 409)
        group.remember()
        before = {m.id for m in group.learners}
        group.tombstones |= before - {m.id for m in (*voters, *learners)}
        if {m.id for m in voters} != known:
            group.outgoing, group.committed = group.voters, False
        group.voters, group.learners = list(voters), list(learners)
        group.append()
        leader.log = group.index
        for learner in learners:
            self._admit(learner.id, group.cluster_id)
        self._done(f"configure {len(voters)}+{len(learners)}")
        return admin_models.ConfigurationResponse(id=group.model().id)

    async def transfer(
        self, endpoint: Endpoint, request: admin_models.TransferRequest
    ) -> admin_models.TransferResponse:
        await self.sim.before("transfer", "Member", endpoint.ip)
        group, disk = self._leader(endpoint)
        self.operator_view.transfers.add(disk.node_id)
        oracles.check_transfer(self.sim, self.operator_view, group, request.target)
        if request.target not in self.sim.up(group) or request.target not in {m.id for m in group.voters}:
            raise MemberError("cannot lead", "bad_target", 409)
        self.sim.lead(group, request.target)
        self._done(f"transfer {request.target}")
        if group.leader != request.target:
            raise MemberError("somebody else leads now", "transfer_failed", 504)
        return admin_models.TransferResponse(leader=group.leader, term=group.term)

    async def drain(self, endpoint: Endpoint, request: admin_models.DrainRequest) -> admin_models.DrainResponse:
        oracles.check_drain(self.sim, self.operator_view, request)
        await self.sim.before("drain", "Member", endpoint.ip)
        pod, disk = self._at(endpoint)
        if disk.node_id != request.node_id:
            raise MemberError("another identity", "wrong_node", 409)
        name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
        if request.owner == "health":
            self.sim.health_drains[uid] = self.sim.now + request.ttl_seconds
            self._done(f"{'health drain' if request.ttl_seconds else 'end health drain'} {name}")
            return admin_models.DrainResponse(drain=Drain.ANNOUNCED if request.ttl_seconds else Drain.NONE)
        renewed = self.sim.drain_of(name) is not Drain.NONE
        delay = min(request.delay_seconds, self.sim.max_drain_delay)
        starts = self.sim.drains[uid][0] if renewed else self.sim.now + delay
        self.sim.drains[uid] = starts, self.sim.now + request.ttl_seconds
        self._done(f"{'drain' if request.ttl_seconds else 'end drain'} {name}")
        return admin_models.DrainResponse(drain=self.sim.drain_of(name))

    async def snapshot(self, endpoint: Endpoint) -> admin_models.SnapshotResponse:
        await self.sim.before("snapshot", "Member", endpoint.ip)
        pod, disk = self._at(endpoint)
        group = self.sim.groups.get(disk.cluster_id)
        if group is None or self.sim.snapshots_fail:
            raise MemberError("cannot take a snapshot", "snapshot_failed", 507)
        oracles.check_snapshot(self.sim, self.operator_view, pod)
        disk.snapshot = admin_models.SnapshotModel(index=disk.log, term=group.term, size_bytes=1, digest="d")
        self._done(f"snapshot {pod['metadata']['name']}")
        return admin_models.SnapshotResponse(index=disk.log, term=group.term, size_bytes=1, digest="d")

    async def reset(self, endpoint: Endpoint, request: admin_models.ResetRequest) -> admin_models.ResetResponse:
        await self.sim.before("reset", "Member", endpoint.ip)
        pod, disk = self._at(endpoint)
        if disk.node_id != request.node_id:
            raise MemberError("another identity", "wrong_node", 409)
        group = self.sim.groups.get(disk.cluster_id)
        is_member = group is not None and disk.node_id in group.ids() and not disk.corrupt
        if not (is_member and self.sim.stale_reconciles_left):  # The member's own check covers a stale response.
            oracles.check_reset(self.sim, self.operator_view, disk)
        if is_member:
            raise MemberError("is a member still", "still_a_member", 409)
        ordinal = int(pod["metadata"]["name"].rpartition("-")[2])
        if not disk.corrupt:
            disk.expendable |= {disk.quarantined + 1}
        disk.node_id, disk.cluster_id, disk.corrupt = self.sim.incarnation(ordinal), "", False
        disk.log, disk.snapshot, disk.copied_from = 0, None, ""
        disk.quarantined += 1
        self._done(f"reset {pod['metadata']['name']}")
        return admin_models.ResetResponse(node_id=disk.node_id, quarantine=f"quarantine-{disk.quarantined}")

    async def step(self, endpoint: Endpoint, call: AdminCall) -> BaseModel | None:
        """Executes one call of a quorum recovery."""
        match call.body:
            case None if call.response_type is admin_models.StatusResponse:
                return await self.status(endpoint)
            case None:
                return await self.barrier(endpoint)
        await self.sim.before(call.path, "Member", endpoint.ip)
        pod, disk = self._at(endpoint)
        oracles.check_recovery_step(self.operator_view)
        response: BaseModel | None = None
        match call.body:
            case admin_models.FreezeRequest():
                response = recovery.freeze(self.sim, disk, call.body)
            case admin_models.UnfreezeRequest():
                recovery.unfreeze(disk, call.body)
            case admin_models.RecoverRequest():
                response = recovery.recover(self.sim, pod, disk, call.body)
            case admin_models.ResetRequest():
                response = recovery.reset(self.sim, pod, disk, call.body)
        self._done(f"{call.path} {pod['metadata']['name']}")
        return response

    async def notes(self, endpoint: Endpoint, request: admin_models.NotesRequest) -> None:
        await self.sim.before("notes", "Member", endpoint.ip)
        pod, disk = self._at(endpoint)
        oracles.check_notes(self.sim, self.operator_view, disk, request)
        disk.volume_uid = request.volume_uid
        self._done(f"note {pod['metadata']['name']}")

    def _admit(self, node_id: str, cluster_id: str) -> None:
        for _, disk in self.sim.running():
            if disk.node_id == node_id and not disk.cluster_id:
                disk.cluster_id = cluster_id

    def _at(self, endpoint: Endpoint) -> tuple[Manifest, Disk]:
        pod, disk = self._connect(endpoint)
        if pod["metadata"]["name"] in self.sim.frozen:
            raise MemberError("its disk hangs or its file system is frozen", "not_ready", 503)
        return pod, disk

    def _connect(self, endpoint: Endpoint) -> tuple[Manifest, Disk]:
        for pod, disk in self.sim.running():
            if pod["status"].get("podIP") == endpoint.ip and pod["metadata"]["name"] not in self.sim.hidden:
                if endpoint.token not in self.sim.tokens[pod["metadata"]["uid"]]:
                    raise MemberError("wrong token", "unauthorized", 401)
                tls.check_handshake(self.sim, pod, endpoint)
                return pod, disk
        if endpoint.ip in map(self.sim.address, self.sim.blocked):
            raise MemberError(BLOCKED, is_blocked=True)
        raise MemberError("connection refused")

    def _leader(self, endpoint: Endpoint) -> tuple[Group, Disk]:
        pod, disk = self._at(endpoint)
        group = self.sim.groups.get(disk.cluster_id)
        if (
            group is None
            or group.leader != disk.node_id
            or pod["metadata"]["name"] in self.sim.cut_off | self.sim.unheard
        ):
            raise MemberError("is not the leader", "not_leader", 421)
        return group, disk

    def _done(self, what: str) -> None:
        self.sim.effect(what)
        self.sim.maybe_crash()
        if self.sim.lose_response:
            self.sim.lose_response = False
            raise MemberError("the response was lost", "timeout", 504)


def shared_addresses(voters: list[MemberModel], learners: list[MemberModel]) -> set[frozenset[str]]:
    """Returns the pairs of current or future voters that share a peer URL.

    See rule 13 (unique peer URLs and promotion).
    """
    coming = [*voters, *(m for m in learners if m.promote)]
    return {frozenset((a.id, b.id)) for a, b in combinations(coming, 2) if a.peer_url == b.peer_url}


def status(sim: Sim, pod: Manifest, disk: Disk) -> admin_models.StatusResponse:
    """Returns the current status of the member in this Pod, with the configuration from its own log."""
    group = sim.groups.get(disk.cluster_id)
    name = pod["metadata"]["name"]
    if freeze := sim.frozen.get(name):
        return blocked_status(freeze.last, sim.now - freeze.since)
    state = state_of(sim, name, disk, group)
    role, peers, configuration = Role.FOLLOWER, {}, None
    apart = name in sim.cut_off
    if state is State.ISOLATED:
        sim.isolated_at.setdefault(name, sim.now)
    else:
        sim.isolated_at.pop(name, None)
    if group is not None:
        if group.leader == disk.node_id and not disk.corrupt:
            role, configuration = Role.LEADER, group.model()
            peers = {id_: _view_of_leader(sim, group, id_) for id_ in sorted(group.ids() - {disk.node_id})}
        else:
            configuration = group.model_at(disk.log)
    impairment = sim.impaired.get(name) if state in (State.PARTICIPATING, State.ISOLATED) else None
    return admin_models.StatusResponse(
        state=State.LAGGING if impairment else state,
        impairment=impairment,
        facts=admin_models.FactsModel(
            can_vote=state in (State.PARTICIPATING, State.ISOLATED, State.LAGGING),
            can_store=not (state is State.LAGGING and sim.is_full(pod)),
            is_isolated=state is State.ISOLATED,
            disk={"disk_slow": "slow", "disk_hung": "hung"}.get(impairment or "", "ok"),
        ),
        cluster_id=disk.cluster_id or None,
        node_id=disk.node_id,
        name=name,
        incarnation=disk.node_id.rpartition("-")[2],
        version=sim.version_of(pod),
        cluster_version=sim.cluster_version,
        access_rights=sim.auth_state.on,
        auth_opted_out=sim.auth_state.is_opted_out,
        role=role,
        term=group.term if group else 0,
        leader=(group.leader or None) if group and not apart else None,
        leader_contact_age_seconds=0.1 + sim.now - sim.isolated_at.get(name, sim.now),
        commit_index=group.commit_index if group else 0,
        applied_index=min(group.commit_index, disk.log) if group else 0,
        last_index=disk.log,
        durable_index=disk.log,
        last_term=group.term if group else 0,
        configuration=configuration,
        state_hash="",
        peers=peers,
        storage=STORAGE.model_copy(
            update={"quarantines": _list_quarantines(disk), "quarantines_known": True}
            | ({"low_on_space": True} if sim.is_full(pod) else {})
        ),
        snapshot=disk.snapshot,
        pod_uid=pod["metadata"]["uid"],
        volume_uid=disk.volume_uid,
        frozen_by=disk.frozen or None,
        recovered_from=disk.recovered_from or None,
        copied_from=disk.copied_from or None,
        drain=sim.drain_of(name),
        drain_owners=sim.drain_owners(name),
        duplicates=sim.duplicates,
        certificate=tls.certificate_model(sim.certificates.get(pod["metadata"]["uid"])),
        client_authorities=tls.client_authorities(pod),
        token_ca=tls.token_ca(sim, pod),
        tokens=[token_id(token) for token in sim.tokens[pod["metadata"]["uid"]]],
    )


def _view_of_leader(sim: Sim, group: Group, node_id: str) -> admin_models.PeerModel:
    """Like a real leader, this one knows nothing about the contact in earlier terms."""
    key, up = (group.term, node_id), sim.up(group)
    tracked = {"tracked_seconds": sim.now - sim.tracked_at.setdefault(key, sim.now)}
    if node_id not in up or group.leader not in up:
        age = sim.now - sim.heard_at[key] if key in sim.heard_at else None
        return admin_models.PeerModel(match_index=0, contact_age_seconds=age, progress="probe", **tracked)
    sim.heard_at[key] = sim.now - LAST_HEARTBEAT_SECONDS
    return admin_models.PeerModel(
        match_index=sim.disk_of(names.member_name(node_id)).log,
        contact_age_seconds=0.1 + int(names.member_name(node_id).rpartition("-")[2]) / 1000,
        progress="replicate",
        impaired=names.member_name(node_id) in sim.impaired,
        **tracked,
    )


def state_of(sim: Sim, name: str, disk: Disk, group: Group | None) -> State:
    if name in sim.states:
        return sim.states[name]
    if group is None:
        return State.IDLE if not disk.cluster_id else State.STALE
    if disk.frozen:
        return State.FROZEN
    if disk.corrupt:
        return State.CORRUPT
    if disk.copied_from:
        return State.COPIED
    if disk.node_id in group.tombstones:
        return State.REMOVED
    if disk.node_id not in group.ids():
        return State.ISOLATED
    if disk.node_id not in {m.id for m in group.voters}:
        return State.LAGGING
    return State.PARTICIPATING if group.leader and name not in sim.cut_off else State.ISOLATED


def _list_quarantines(disk: Disk) -> list[admin_models.QuarantineModel]:
    return [
        admin_models.QuarantineModel(name=f"quarantine-{number}", size_bytes=1, expendable=number in disk.expendable)
        for number in range(1, disk.quarantined + 1)
    ]
