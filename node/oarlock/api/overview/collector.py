"""Collects the status of all members on demand, and shares the resulting overview among all viewers.

* Only a request starts a collection, so nothing runs while nobody views the overview.
* There is one collection per `INTERVAL_SECONDS`, regardless of the number of viewers. A change of the leader or the
  membership starts the next collection early.
* A slow peer does not delay the overview. Its poll continues, and a later collection uses the result.
"""

import asyncio
import contextlib
import math
from dataclasses import dataclass
from typing import Final

from oarlock.api.admin.status import events_response, measured_status, samples_response
from oarlock.api.overview.observation import MemberReport, Observation
from oarlock.api.overview.peer_poller import TIMEOUT_SECONDS, PeerPoller, peers_of
from oarlock.api.overview.response import overview_response
from oarlock.api.overview.samples import History, Samples
from oarlock.api.overview.timeline import Timeline
from oarlock.raft.types import Member
from oarlock.runtime.node import Node
from oarlock.wire.admin_models import EventModel, SampleModel, StatusResponse

INTERVAL_SECONDS: Final = 1.0
MIN_INTERVAL_SECONDS: Final = 0.1
PEER_WAIT_SECONDS: Final = 0.2  # how long a collection waits for a peer that has a recent result


@dataclass(frozen=True, slots=True)
class _Collection:
    started_at: float
    changed: asyncio.Event  # set if the leader, the configuration or the state has changed since `started_at`
    time_ms: int
    body: bytes


class OverviewCollector:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._latest: _Collection | None = None
        self._next: asyncio.Task[_Collection] | None = None
        self._start_over()

    def _start_over(self) -> None:
        self._cluster_id = self._node.cluster_id
        self._pollers: dict[Member, PeerPoller] = {}
        self._timeline, self._samples, self._history = Timeline(), Samples(), History()
        self._last_event, self._last_sample_at = "", -math.inf  # the member's own newest event and sample

    async def overview(self, after: int | None) -> bytes:
        """Returns the overview as JSON.

        If the cached overview has expired, or is not newer than the time `after`, waits for the next overview.

        The cached overview must be newer than `after`, and not merely have a different time. Behind a load balancer,
        `after` can come from another member's overview, in which case the two times always differ. If a different time
        were enough, a polling client would never wait.
        """
        latest = self._latest
        if latest is not None and (after is None or latest.time_ms > after) and self._seconds_until_due(latest) > 0:
            return latest.body
        if self._next is None or self._next.done():
            self._next = asyncio.create_task(self._collect_when_due())
        return (await asyncio.shield(self._next)).body

    def _seconds_until_due(self, latest: _Collection) -> float:
        interval = MIN_INTERVAL_SECONDS if latest.changed.is_set() else INTERVAL_SECONDS
        return latest.started_at + interval - self._node.host.monotonic()

    async def _collect_when_due(self) -> _Collection:
        if (latest := self._latest) is not None:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(latest.changed.wait(), self._seconds_until_due(latest))
            await asyncio.sleep(self._seconds_until_due(latest))
        node = self._node
        started_at, changed = node.host.monotonic(), node.changed
        await self._poll_peers()
        observation = self._observe()
        now = node.host.monotonic()
        samples, history = self._samples.add(observation, now), self._history.recent(now)
        body = overview_response(observation, self._timeline.events, samples, history).model_dump_json().encode()
        self._latest = _Collection(started_at, changed, observation.time_ms, body)
        return self._latest

    async def _poll_peers(self) -> None:
        """Polls all peers. If the membership changes in the meantime, polls the new members too."""
        polled: set[PeerPoller] = set()
        while pollers := [poller for poller in self._update_pollers() if poller not in polled]:
            polled.update(pollers)
            seconds = PEER_WAIT_SECONDS if all(poller.has_recent_result for poller in pollers) else TIMEOUT_SECONDS
            if tasks := [task for poller in pollers if (task := poller.start()) is not None]:
                await asyncio.wait(tasks, timeout=seconds)

    def _update_pollers(self) -> list[PeerPoller]:
        node = self._node
        if node.cluster_id != self._cluster_id:  # Terms and revisions of different clusters cannot be compared.
            self._start_over()
        self._pollers = {
            member: self._pollers.get(member) or PeerPoller(node, member, self._merge_events, self._merge_samples)
            for member in peers_of(node)
        }
        return list(self._pollers.values())

    def _observe(self) -> Observation:
        node = self._node
        own = measured_status(node)
        if own.activity is not None and own.activity.last_event != self._last_event:
            self._last_event = own.activity.last_event
            self._merge_events(own.node_id, events_response(node).events)
        self._merge_samples(samples_response(node, self._last_sample_at).samples)
        self._last_sample_at = node.host.monotonic()
        reports = (_own_report(own), *(poller.report() for poller in self._pollers.values()))
        if own.copied_from is not None:
            own = own.model_copy(update={"configuration": None})
        return Observation(node.host.wall_ms(), own, reports, node.settings.election_timeout_seconds / 2)

    def _merge_events(self, reporter: str, events: list[EventModel]) -> None:
        self._timeline.merge(reporter, events, self._node.host.wall_ms())

    def _merge_samples(self, samples: list[SampleModel]) -> None:
        self._history.merge(samples, self._node.host.monotonic(), self._node.host.wall_ms())


def _own_report(own: StatusResponse) -> MemberReport:
    return MemberReport(own.node_id, own.client_url, own, 0.0)
