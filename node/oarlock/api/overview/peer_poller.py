"""Fetches one peer's status, events and samples from its admin API. Every release serves at least the status.

At most one poll of a peer is in progress, and every request has a time limit and a size limit.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from pydantic import ValidationError

from oarlock.api.overview.observation import MemberReport
from oarlock.cluster.scope import scopes_differ
from oarlock.peers.client import DialAddress, PeerUnreachable
from oarlock.raft.types import Member
from oarlock.runtime.node import Node
from oarlock.wire.admin_models import (
    EventModel,
    EventsResponse,
    SampleModel,
    SamplesResponse,
    State,
    StatusResponse,
    name_of,
)

TIMEOUT_SECONDS: Final = 1.5
RECENT_SECONDS: Final = 5.0  # The result of an older poll says nothing about the present.
SAMPLES_SECONDS: Final = 20.0  # the interval between two requests for a peer's samples
MAX_RESPONSE_BYTES: Final = 1 << 20

_TIMED_OUT: Final = f"no response within {TIMEOUT_SECONDS} s"


class _DataLost(PeerUnreachable):
    """An Idle member with the same name, but with a new node ID, responds at the member's address."""


class PeerPoller:
    """Polls one peer. If the peer has new events, the poller calls `on_events` with the peer's node ID and events.

    At most once per `SAMPLES_SECONDS`, a successful poll also passes the peer's samples to `on_samples`.
    """

    def __init__(
        self,
        node: Node,
        member: Member,
        on_events: Callable[[str, list[EventModel]], None],
        on_samples: Callable[[list[SampleModel]], None],
    ) -> None:
        self.member = member
        self._node, self._on_events, self._on_samples = node, on_events, on_samples
        self._task: asyncio.Task[None] | None = None
        self._status: tuple[float, StatusResponse] | None = None  # the last status, and when it arrived
        self._failure: str | None = None
        self._has_lost_data = False
        self._finished_at: float | None = None
        self._last_event = ""
        self._samples_due_at = node.host.monotonic()

    @property
    def has_recent_result(self) -> bool:
        return self._finished_at is not None and self._node.host.monotonic() - self._finished_at <= RECENT_SECONDS

    def start(self) -> asyncio.Task[None] | None:
        """Starts a poll and returns its task. Returns None if the previous poll is still in progress."""
        if self._task is not None and not self._task.done():
            return None
        self._task = asyncio.create_task(self._poll())
        return self._task

    def report(self) -> MemberReport:
        failure = self._failure if self.has_recent_result else _TIMED_OUT
        empty_at = self.member.peer_url if self._has_lost_data and self.has_recent_result else None
        if self._status is None:
            return MemberReport(self.member.id, self.member.client_url, None, None, failure, empty_at)
        received_at, status = self._status
        return MemberReport(
            self.member.id, self.member.client_url, status, self._node.host.monotonic() - received_at, failure, empty_at
        )

    async def _poll(self) -> None:
        try:
            address, status = await fetch_status(self._node, self.member)
        except PeerUnreachable as error:
            self._finished_at, self._failure = self._node.host.monotonic(), str(error)
            self._has_lost_data = isinstance(error, _DataLost)
        else:
            self._finished_at, self._failure = self._node.host.monotonic(), None
            self._has_lost_data = False
            self._status = self._finished_at, status
            await self._fetch_events(address, status)
            await self._fetch_samples(address)

    async def _fetch_events(self, address: DialAddress, status: StatusResponse) -> None:
        if status.activity is None or status.activity.last_event == self._last_event:
            return
        try:
            events = EventsResponse.model_validate_json(await _get(self._node, address, "/admin/events")).events
        except PeerUnreachable, ValidationError:
            return  # The next poll tries again.
        self._last_event = status.activity.last_event
        self._on_events(self.member.id, events)

    async def _fetch_samples(self, address: DialAddress) -> None:
        if (now := self._node.host.monotonic()) < self._samples_due_at:
            return
        self._samples_due_at = now + SAMPLES_SECONDS
        try:
            samples = SamplesResponse.model_validate_json(await _get(self._node, address, "/admin/samples")).samples
        except PeerUnreachable, ValidationError:
            return  # A later poll tries again.
        self._on_samples(samples)


def peers_of(node: Node) -> list[Member]:
    """Returns the other members. A copy has none, because of safety rule 38 (copy isolation)."""
    status = node.status()
    if status.placed is None or status.copied_from is not None:
        return []
    configuration = status.placed.configuration
    members = (*configuration.outgoing, *configuration.learners, *configuration.voters)
    return list({member.id: member for member in members if member.id != node.node_id}.values())


async def fetch_status(node: Node, member: Member) -> tuple[DialAddress, StatusResponse]:
    """Returns the first address that leads to the member, and the member's status. Raises PeerUnreachable."""
    failure = PeerUnreachable("its peer URL is invalid")
    for address in node.transport.addresses_for(member):
        try:
            status = StatusResponse.model_validate_json(await _get(node, address, "/admin/status"))
            _check_identity(node, member, status)
        except PeerUnreachable as error:
            failure = error
        except ValidationError:
            failure = PeerUnreachable("this version of Oarlock cannot parse the member's status response")
        else:
            return address, status
    raise failure


def _check_identity(node: Node, member: Member, status: StatusResponse) -> None:
    """Raises PeerUnreachable if the status has an unexpected node ID, cluster ID or scope (see `cluster_scope`)."""
    settings = node.settings
    is_foreign = scopes_differ(settings.effective_scope, settings.peer_url, status.scope or "", status.peer_url)
    if status.node_id != member.id:
        responder = "a member with an empty data directory" if status.state is State.IDLE else status.node_id
        is_lost = status.state is State.IDLE and status.name == name_of(member.id) and not is_foreign
        raise (_DataLost if is_lost else PeerUnreachable)(f"its address now leads to {responder}")
    if is_foreign:
        raise PeerUnreachable("its address now leads to a member of a different installation (the scope differs)")
    if status.cluster_id not in (None, node.cluster_id):
        raise PeerUnreachable(f"it belongs to the cluster {status.cluster_id}")


async def _get(node: Node, address: DialAddress, path: str) -> bytes:
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            return await node.transport.client.get(address, path, MAX_RESPONSE_BYTES)
    except TimeoutError:
        raise PeerUnreachable(_TIMED_OUT) from None
