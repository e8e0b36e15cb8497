"""A model of the store's history, and a checker for the responses of one stream of etcd's Watch service."""

from collections import Counter, deque
from dataclasses import dataclass, field

from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.etcd_messages import mvccpb


@dataclass
class History:
    """`events[r]` holds the events of revision r, each with its previous version."""

    events: list[list[mvccpb.Event]] = field(default_factory=lambda: [[]])
    current: dict[bytes, mvccpb.KeyValue] = field(default_factory=dict)
    floor: int = 0
    replaced_floors: dict[int, int] = field(default_factory=dict)  # the revision at which each earlier floor ended

    @property
    def revision(self) -> int:
        return len(self.events) - 1

    def put(self, values: dict[bytes, bytes]) -> None:
        revision, events = self.revision + 1, []
        for key, value in values.items():
            old = self.current.get(key)
            created, version = (old.create_revision, old.version + 1) if old else (revision, 1)
            new = mvccpb.KeyValue(key=key, value=value, create_revision=created, mod_revision=revision, version=version)
            self.current[key] = new
            events.append(mvccpb.Event(kv=new, prev_kv=old))
        self.events.append(events)

    def delete(self, prefix: bytes) -> None:
        events = [
            mvccpb.Event(
                type=mvccpb.Event.DELETE,
                kv=mvccpb.KeyValue(key=key, mod_revision=self.revision + 1),
                prev_kv=self.current.pop(key),
            )
            for key in sorted(self.current)
            if key.startswith(prefix)
        ]
        if events:
            self.events.append(events)

    def compact(self, floor: int) -> None:
        if floor > self.floor:
            self.replaced_floors[self.floor], self.floor = self.revision, floor

    def was_floor(self, floor: int, since: int) -> bool:
        """Returns True if `floor` was the compaction revision at the revision `since` or later."""
        return floor == self.floor or self.replaced_floors.get(floor, -1) >= since

    def matching(self, request: pb.WatchCreateRequest, first: int, last: int) -> list[mvccpb.Event]:
        return [event for events in self.events[first : last + 1] for event in events if _matches(request, event)]


def _matches(request: pb.WatchCreateRequest, event: mvccpb.Event) -> bool:
    if (request.NODELETE if event.type == event.DELETE else request.NOPUT) in request.filters:
        return False
    if not request.range_end:
        return event.kv.key == request.key
    return request.key <= event.kv.key and (request.range_end == b"\0" or event.kv.key < request.range_end)


@dataclass
class ModelWatcher:
    request: pb.WatchCreateRequest
    resume_from: int  # the revision at which etcd's Go client would resume this watcher


class StreamChecker:
    """Checks each response at the moment when it is sent. `seen` counts the situations that occurred."""

    def __init__(self, history: History, seen: Counter[str]) -> None:
        self._history, self._seen = history, seen
        self.requested: deque[pb.WatchCreateRequest] = deque()
        self.watchers: dict[int, ModelWatcher] = {}
        self.canceled: set[int] = set()
        self._fragments: pb.WatchResponse | None = None

    def check(self, response: pb.WatchResponse) -> None:
        assert 0 < response.header.revision <= self._history.revision
        if self._fragments is not None:
            assert (response.watch_id, bool(response.events)) == (self._fragments.watch_id, True), "interleaved"
            self._fragments.events.extend(response.events)
            self._fragments.fragment = response.fragment
            response, self._fragments = self._fragments, None
        if response.fragment:
            assert self.watchers[response.watch_id].request.fragment
            self._fragments = response
            self._seen["fragment"] += 1
        elif response.created:
            request = self.requested.popleft()
            assert not response.canceled
            assert response.watch_id not in self.watchers
            start = request.start_revision or response.header.revision + 1
            self.watchers[response.watch_id] = ModelWatcher(request, start)
        elif response.compact_revision:
            assert response.canceled
            assert self.watchers.pop(response.watch_id).resume_from < response.compact_revision
            # Another compaction can happen while this response waits for the end of a large response.
            assert self._history.was_floor(response.compact_revision, since=response.header.revision)
            self._seen["compacted"] += 1
        elif response.canceled:
            self.canceled.remove(response.watch_id)
            self.watchers.pop(response.watch_id, None)
            self._seen["canceled"] += 1
        elif response.events:
            self._check_events(self.watchers[response.watch_id], response)
        else:
            self._check_progress(response)

    def _check_progress(self, response: pb.WatchResponse) -> None:
        revision, for_all = response.header.revision, response.watch_id == -1
        self._seen["requested progress" if for_all else "periodic progress"] += 1
        for watcher in self.watchers.values() if for_all else [self.watchers[response.watch_id]]:
            assert for_all or watcher.request.progress_notify
            assert watcher.resume_from <= revision + 1, "the progress would make the client resume too early"
            assert not self._history.matching(watcher.request, watcher.resume_from, revision), "progress skips events"
            watcher.resume_from = revision + 1

    def _check_events(self, watcher: ModelWatcher, response: pb.WatchResponse) -> None:
        first, last = response.events[0].kv.mod_revision, response.events[-1].kv.mod_revision
        expected = self._history.matching(watcher.request, watcher.resume_from, last)
        assert [(one.type, one.kv) for one in response.events] == [(one.type, one.kv) for one in expected]
        for event, model in zip(response.events, expected, strict=True):
            if event.HasField("prev_kv"):
                assert watcher.request.prev_kv
                assert model.HasField("prev_kv")
                assert event.prev_kv == model.prev_kv
            elif watcher.request.prev_kv and model.HasField("prev_kv"):
                assert event.kv.mod_revision <= self._history.floor, "the previous version is missing"
                self._seen["event at the floor"] += 1
        assert response.header.revision >= last
        self._seen["batch" if first < last else "revision"] += 1
        watcher.resume_from = last + 1
