"""Serves the parts of etcd's Cluster and Maintenance services that describe the cluster.

Unlike etcd's key-value methods, these methods do not require cluster version 4. They also work in a cluster that runs a
custom state machine.
"""

import asyncio
import contextlib
from functools import partial

from oarlock.api.etcd.errors import etcd_error, own_error
from oarlock.api.etcd.headers import ETCD_CLUSTER_VERSION, ETCD_VERSION, Headers, member_id
from oarlock.api.etcd.request import Procedure, Response, Rpc
from oarlock.api.limits import Limits
from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.raft.types import Member
from oarlock.runtime.errors import RequestError
from oarlock.runtime.lifecycle.client_lifecycle import Kind
from oarlock.runtime.status import NodeStatus
from oarlock.service.auth import audit
from oarlock.service.consensus import Consensus
from oarlock.service.deadlines import DeadlineExceeded
from oarlock.service.kv.first_revision import FirstRevision
from oarlock.service.long_operations import Disconnected


class ClusterService:
    def __init__(self, consensus: Consensus, headers: Headers, limits: Limits, first_revision: FirstRevision) -> None:
        self._consensus, self._node, self._headers, self._limits = consensus, consensus.node, headers, limits
        self._first_revision = first_revision

    def procedures(self) -> list[Procedure]:
        maintenance = "/etcdserverpb.Maintenance"
        local = partial(Procedure, uses_store=False, kind=Kind.STALE_READ)
        status = partial(Procedure, uses_store=False, kind=Kind.STATUS)
        return [
            local("/etcdserverpb.Cluster/MemberList", pb.MemberListRequest, self.member_list),
            local(f"{maintenance}/Status", pb.StatusRequest, self.status),  # It reports the size of the state.
            status(f"{maintenance}/Alarm", pb.AlarmRequest, self.alarm),
            status(f"{maintenance}/Defragment", pb.DefragmentRequest, self.defragment),
            Procedure(
                f"{maintenance}/MoveLeader", pb.MoveLeaderRequest, self.move_leader, writes=True, uses_store=False
            ),
        ]

    async def member_list(self, rpc: Rpc, request: pb.MemberListRequest) -> Response:
        if request.linearizable:
            await self._consensus.read_barrier()
        members = [
            pb.Member(
                ID=member_id(member.id),
                name=member.id.rpartition("-")[0],
                peerURLs=[member.peer_url],
                clientURLs=[member.client_url] if member.client_url else [],
                isLearner=is_learner,
            )
            for member, is_learner in self._members().values()
        ]
        members.sort(key=lambda member: member.ID)
        return pb.MemberListResponse(header=self._headers.of(0), members=members)  # etcd reports no revision here.

    async def status(self, rpc: Rpc, _: pb.StatusRequest) -> Response:
        node = self._node
        # The status must be available even if the cluster cannot commit anything.
        with contextlib.suppress(RequestError, DeadlineExceeded):
            if node.leader:
                await self._first_revision.catch_up()
            if node.leader and self._first_revision.is_due:
                await self._first_revision.create()
        pages, status = node.environment.page_usage(), node.status()
        own_id = member_id(status.node_id)
        errors = [f"memberID:{own_id} alarm:{pb.AlarmType.Name(alarm)} " for alarm in listed_alarms(status)]
        if status.leader is None:
            errors.insert(0, "etcdserver: no leader")
        members = self._members()
        return pb.StatusResponse(
            header=self._headers.current(),
            version=ETCD_VERSION,
            storageVersion=ETCD_CLUSTER_VERSION,
            dbSize=pages.copy + pages.spare,
            dbSizeInUse=pages.copy,
            dbSizeQuota=pages.copy + pages.spare + status.storage.free_bytes,
            leader=member_id(status.leader or ""),
            raftIndex=status.commit_index,
            raftTerm=status.term,
            raftAppliedIndex=status.applied_index,
            errors=errors,
            isLearner=own_id in members and members[own_id][1],
            downgradeInfo=pb.DowngradeInfo(),
        )

    async def alarm(self, rpc: Rpc, request: pb.AlarmRequest) -> Response:
        if request.action != pb.AlarmRequest.GET:
            rpc.context.caller.check_admin()
            if request.action != pb.AlarmRequest.DEACTIVATE:
                message = (
                    "oarlock: an alarm cannot be raised by a client, because alarms are derived from a member's state;"
                    " see `oarlock member status`"
                )
                raise own_error(Code.UNIMPLEMENTED, message)
            return await self._disarm(rpc, request)
        status = self._node.status()
        selected_alarms = [alarm for alarm in listed_alarms(status) if request.alarm in (pb.NONE, alarm)]
        alarms = [pb.AlarmMember(memberID=member_id(status.node_id), alarm=alarm) for alarm in selected_alarms]
        return pb.AlarmResponse(header=self._headers.current(), alarms=alarms)

    async def _disarm(self, rpc: Rpc, request: pb.AlarmRequest) -> Response:
        """Clears this member's repair alarm. Every other alarm ends when its cause does."""
        node, cleared = self._node, []
        if (request.memberID, request.alarm) == (member_id(node.node_id), pb.CORRUPT):
            audit(node, rpc.context.caller, "clear_alarm")
            if await node.clear_alarm():
                cleared.append(pb.AlarmMember(memberID=request.memberID, alarm=pb.CORRUPT))
        return pb.AlarmResponse(header=self._headers.current(), alarms=cleared)

    async def defragment(self, rpc: Rpc, _: pb.DefragmentRequest) -> Response:
        """Waits for the defragmentation, which continues if the call ends first."""
        rpc.context.caller.check_admin()
        audit(self._node, rpc.context.caller, "defragment")
        result, closing = asyncio.create_task(self._node.defragment()), asyncio.create_task(rpc.until_closing())
        try:
            await asyncio.wait((result, closing), return_when=asyncio.FIRST_COMPLETED)
            if not result.done():
                raise rpc.closing or Disconnected
            result.result()
        except RequestError as error:
            if error.code == "out_of_space":  # etcd's text for this code would name neither the cause nor the remedy.
                raise own_error(Code.RESOURCE_EXHAUSTED, f"oarlock: {error.message}") from None
            raise
        finally:
            result.cancel()
            closing.cancel()
        return pb.DefragmentResponse()

    async def move_leader(self, rpc: Rpc, request: pb.MoveLeaderRequest) -> Response:
        node = self._node
        rpc.context.caller.check_admin()
        if node.leader != node.node_id:
            raise etcd_error(Code.FAILED_PRECONDITION, "not leader")
        target = self._members().get(request.targetID)
        if target is None:
            raise etcd_error(Code.FAILED_PRECONDITION, "bad leader transferee")
        audit(node, rpc.context.caller, "transfer_leadership", target=target[0].id)
        leader, _ = await node.transfer(target[0].id, self._limits.admin_seconds)
        if leader != target[0].id:
            raise etcd_error(Code.UNAVAILABLE, "leader changed")
        return pb.MoveLeaderResponse()

    def _members(self) -> dict[int, tuple[Member, bool]]:
        """Maps the numeric ID of each member in the committed configuration to the pair (member, is_learner)."""
        configuration = self._node.active_driver().core.committed_placed.configuration
        learners = {member_id(member.id): (member, True) for member in configuration.learners}
        voters = {member_id(member.id): (member, False) for member in (*configuration.outgoing, *configuration.voters)}
        return learners | voters


def listed_alarms(status: NodeStatus) -> list[int]:
    """Adds the alarms that fail no probe, because the member still serves correct data or repairs itself."""
    is_corrupt = status.storage.repair_alarm or status.storage.integrity != "intact"
    return sorted({*active_alarms(status), *([pb.CORRUPT] if is_corrupt else [])})


def active_alarms(status: NodeStatus) -> list[int]:
    conditions = ((pb.NOSPACE, status.storage.low_on_space), (pb.CORRUPT, status.state == "Corrupt"))
    return [alarm for alarm, is_raised in conditions if is_raised]
