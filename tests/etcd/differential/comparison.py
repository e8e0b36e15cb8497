"""Runs one random sequence of requests against both servers, and raises AssertionError at the first difference."""

import contextlib
import random
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

import grpc
from tests.etcd.differential.normalization import (
    Failure,
    has_two_valid_errors,
    hide_leases_of_keys_only,
    normalized,
    split_by_revision,
    split_large_backlogs,
)
from tests.etcd.differential.random_requests import LEASES, TICK_KEY, RandomRequests
from tests.etcd.differential.watch_log import WatchLog
from tests.support.etcd_client import EtcdClient

from oarlock.etcd_messages import etcdserverpb as pb

MAX_WATCHERS = 8


class Comparison:
    """`outcomes` counts the results by method and error message. Success has an empty message."""

    def __init__(self, etcd: EtcdClient, oarlock: EtcdClient, seed: int) -> None:
        self._clients = etcd, oarlock
        self._random = RandomRequests(random.Random(seed))
        self._logs: list[WatchLog] = []
        self._watchers: list[int] = []  # The first watcher is never canceled, because progress requires a watcher.
        self._historical: set[int] = set()
        self._latest_start = 0
        self.outcomes: Counter[tuple[str, str]] = Counter()

    def run(self, steps: int) -> None:
        self._reset()
        generate = self._random
        actions: list[tuple[float, Callable[[], object]]] = [
            (22, lambda: self._call("Range", generate.range())),
            (22, lambda: self._call("Put", generate.put())),
            (4, lambda: self._call("DeleteRange", generate.delete_range())),
            (32, lambda: self._call("Txn", generate.txn())),
            (1.5, self._compact),
            (6, lambda: self._call("LeaseGrant", generate.lease_grant())),
            (1.5, lambda: self._call("LeaseRevoke", pb.LeaseRevokeRequest(ID=generate.lease()))),
            (3, self._time_to_live),
            (1, lambda: self._call("LeaseLeases", pb.LeaseLeasesRequest())),
            (1, lambda: self._call("LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=generate.lease()))),
            (4, lambda: self._watch(generate.watch())),
            (1, self._cancel_watch),
        ]
        with self._streams() as self._logs:
            self._watch(pb.WatchCreateRequest(key=b"\0", range_end=b"\0", prev_kv=True))
            for _, action in generate.rng.choices(actions, [weight for weight, _ in actions], k=steps):
                action()
            self._compare_events()
        self._call("Range", pb.RangeRequest(key=b"\0", range_end=b"\0"))

    def _reset(self) -> None:
        """Empties both servers and brings them to the same revision, even if an earlier sequence has failed."""
        revisions = []
        for client in self._clients:
            client.call("DeleteRange", key=b"\0", range_end=b"\0")
            for lease in LEASES:
                _outcome(client, "LeaseRevoke", pb.LeaseRevokeRequest(ID=lease))
            revisions.append(client.call("Put", key=TICK_KEY).header.revision)
        for client, revision in zip(self._clients, revisions, strict=True):
            for _ in range(max(revisions) - revision):
                client.call("Put", key=TICK_KEY)
        self._call("DeleteRange", pb.DeleteRangeRequest(key=TICK_KEY))
        self._tick()
        self._call("Compact", pb.CompactionRequest(revision=self._random.revision))
        self._random.compact_revision = self._random.revision

    def _call(self, method: str, request: Any) -> Any:
        expected, actual = (normalized(_outcome(client, method, request)) for client in self._clients)
        hide_leases_of_keys_only(request, actual)
        if not has_two_valid_errors(request, expected, actual):
            _check_equal(f"{method} at revision {self._random.revision}:\n{request}", expected, actual)
        self.outcomes[method, expected.message if isinstance(expected, Failure) else ""] += 1
        if not isinstance(expected, Failure):
            self._random.revision = max(self._random.revision, expected.header.revision)
        return expected

    def _tick(self) -> None:
        self._call("Put", pb.PutRequest(key=TICK_KEY))

    def _time_to_live(self) -> None:
        self._call("LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=self._random.lease(), keys=self._random.chance(0.8)))

    def _compact(self) -> None:
        request = self._random.compact()
        self._compare_events()  # Otherwise timing would decide whether the compaction overtakes a watcher.
        if not isinstance(self._call("Compact", request), Failure):
            self._random.compact_revision = request.revision

    # -- watches ----------------------------------------------------------------------------------------------------

    @contextlib.contextmanager
    def _streams(self) -> Iterator[list[WatchLog]]:
        with contextlib.ExitStack() as stack:
            yield [stack.enter_context(contextlib.closing(WatchLog(client))) for client in self._clients]

    def _watch(self, request: pb.WatchCreateRequest) -> None:
        if 0 < request.start_revision < self._random.compact_revision:
            self._watch_compacted(request)
            return
        if len(self._watchers) == MAX_WATCHERS:
            self._cancel_watch()
        created = self._create(self._logs, request)
        if not created.canceled:
            self._watchers.append(created.watch_id)
            self._latest_start = max(self._latest_start, request.start_revision or self._random.revision + 1)
            if 0 < request.start_revision <= self._random.revision:
                self._historical.add(created.watch_id)

    def _watch_compacted(self, request: pb.WatchCreateRequest) -> None:
        """Uses new streams, because etcd stops reporting progress on a stream that has a compacted watcher."""
        with self._streams() as logs:
            if not self._create(logs, request).canceled:
                expected, actual = (log.wait_for(lambda _: True) for log in logs)
                _check_equal(f"the end of a compacted watch:\n{request}", expected, actual)
                self.outcomes["Watch", "compacted"] += 1

    def _create(self, logs: list[WatchLog], request: pb.WatchCreateRequest) -> pb.WatchResponse:
        for log in logs:
            log.stream.send(create_request=request)
        expected, actual = (log.wait_for(lambda response: response.created) for log in logs)
        _check_equal(f"Watch at revision {self._random.revision}:\n{request}", expected, actual)
        self.outcomes["Watch", expected.cancel_reason] += 1
        return expected

    def _cancel_watch(self) -> None:
        self._compare_events()  # Otherwise timing would decide which events precede the cancellation.
        watch_id = self._random.rng.choice([*self._watchers[1:], 1000])
        for log in self._logs:
            log.stream.send(cancel_request={"watch_id": watch_id})
        if watch_id in self._watchers:
            expected, actual = (log.wait_for(lambda response: response.canceled) for log in self._logs)
            _check_equal(f"the cancellation of watcher {watch_id}", expected, actual)
            self._watchers.remove(watch_id)
            self._historical.discard(watch_id)

    def _compare_events(self) -> None:
        while self._random.revision < self._latest_start:  # etcd reports no progress before every watcher has started.
            self._tick()
        for log in self._logs:
            log.catch_up(self._random.revision)
        for watch_id in {watch_id for log in self._logs for watch_id in log.responses}:
            expected, actual = (log.responses.pop(watch_id, []) for log in self._logs)
            if watch_id in self._historical:
                expected, actual = split_by_revision(expected), split_by_revision(actual)
            else:
                actual = split_large_backlogs(actual)
            for pair in zip([*expected, "no more responses"], [*actual, "no more responses"], strict=False):
                _check_equal(f"a response to watcher {watch_id}", *pair)
            self.outcomes["events", ""] += sum(len(response.events) for response in expected)


def _outcome(client: EtcdClient, method: str, request: Any) -> Any:
    try:
        if method != "LeaseKeepAlive":
            return client.call(method, request)
        stream = client.stream(method)
        stream.send(request)
        stream.end_requests()
        (response,) = iter(stream.receive, None)
    except grpc.RpcError as error:
        return Failure(error.code().name, error.details())
    return response


def _check_equal(subject: str, expected: Any, actual: Any) -> None:
    if type(expected) is not type(actual) or expected != actual:
        text = f"the servers differ in {subject}\n--- etcd:\n{expected}\n--- Oarlock:\n{actual}"
        raise AssertionError("\n".join(line[:100] for line in text.splitlines()))
