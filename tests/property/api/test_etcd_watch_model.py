"""Compares etcd's Watch service with a model under random writes, requests, backpressure, compaction and snapshots.

It checks safety rule 42 (watch progress): no event is lost, repeated or reordered, and every progress revision is a
correct place to resume. The size limits are reduced, so that small revisions take the paths of large revisions.
"""

import asyncio
import itertools
from collections import Counter
from pathlib import Path
from random import Random

import pytest
from tests.support.etcd_watch import WatchCall, adapter_of, idle, iterations
from tests.support.in_process_member import install, running_member
from tests.support.models.etcd_watch import History, StreamChecker
from tests.support.settings import override
from tests.support.state_machine_driver import apply

from oarlock.api.etcd import watch_output, watch_responses, watch_stream, watch_subscriber
from oarlock.api.etcd.watch_stream import WatchStream
from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.kv.commands import DeleteKeys, PutKey, Txn, encode, encode_compact
from oarlock.kv.key_ranges import end_of_prefix
from oarlock.machine import Batch, Command, encode_batch
from oarlock.raft.types import Entry, EntryKind
from oarlock.runtime.node import Node
from oarlock.service.watch import events as watch_events
from oarlock.service.watch import fan_out, feeds, sender, topics

SEEDS = range(12)
STEPS = 500
KEYS = [bytes((first, second)) for first in b"abc" for second in b"012345\xff"]
SITUATIONS = (
    *("revision", "batch", "fragment", "parts", "canceled", "compacted", "event at the floor"),
    *("requested progress", "periodic progress", "snapshot", "aborted response"),
)


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    for module, name, value in (
        (topics, "PART_CHANGES", 8),
        (topics, "TOPICS_PER_PREFIX", 2),
        (fan_out, "SMALL_BRANCH", 1),
        (fan_out, "CHILDREN_PER_TURN", 2),
        (feeds, "SCAN_BYTES", 3000),
        (feeds, "SCAN_PARTS", 3),
        (feeds, "MAX_OWN_SCANS", (2, 1, 1)),
        (sender, "MIN_WATCHERS_TO_MERGE", 3),
        (sender, "MERGED_REVISIONS", 8),
        (sender, "MERGED_BYTES", 300),
        (sender, "LAGGING_MATCHES", 5),
        (watch_events, "SLICE_CHANGES", 5),
        (watch_output, "HELD_BYTES", 700),
        (watch_output, "MAX_CONTROL_BACKLOG", 3),
        (watch_output, "HOLDING_WATCHERS", 2),
        (watch_responses, "FRAGMENT_BYTES", 500),
        (watch_subscriber, "BATCH_REVISIONS", 4),
        (watch_subscriber, "PIECE_BYTES", 200),
    ):
        monkeypatch.setattr(module, name, value)


class Client:
    """One stream and its checker. Failed checks are collected, because the member must not see the exceptions."""

    def __init__(self, run: Run) -> None:
        self.call, self.checker = WatchCall(run.adapter), StreamChecker(run.history, run.seen)
        self.call.on_response, self._failures = self._check, run.failures

    def _check(self, response: pb.WatchResponse) -> None:
        try:
            self.checker.check(response)
        except Exception as error:
            self._failures.append(error)

    def create(self, request: pb.WatchCreateRequest) -> None:
        self.checker.requested.append(request)
        self.call.request(create_request=request)

    def cancel(self, watch_id: int) -> None:
        if watch_id not in self.checker.canceled:
            self.checker.canceled.add(watch_id)
            self.call.request(cancel_request={"watch_id": watch_id})


class Run:
    """Applies entries directly to the member's state, so that no disk or timer influences the order of events."""

    def __init__(self, node: Node, directory: Path, seed: int, seen: Counter[str]) -> None:
        self.node, self.directory, self.rng, self.seen = node, directory, Random(seed), seen
        self.adapter, self.history = adapter_of(node), History()
        self.failures: list[Exception] = []
        self.notifications: list[asyncio.Task[None]] = []
        self.streams: list[watch_stream.WatchStream] = []
        self.apply([self.put()])
        self.clients = [Client(self) for _ in range(3)]

    def put(self) -> bytes:
        keys = self.rng.sample(KEYS, self.rng.choice((1, 1, 1, 1, 2, 3, 8, 9, 20)))
        values = {key: self.rng.randbytes(self.rng.choice((0, 5, 5, 30, 30, 30, 300))) for key in keys}
        self.history.put(values)
        return encode(Txn((), tuple(PutKey(key, value) for key, value in values.items())))

    def write(self) -> bytes:
        choice = self.rng.random()
        if choice < 0.08:
            self.history.compact(max(self.history.revision - self.rng.choice((0, 1, 3, 10, 30)), 1))
            return encode_compact(self.history.floor)
        if choice < 0.25:
            prefix = self.rng.choice(KEYS)[: self.rng.randrange(3)]
            self.history.delete(prefix)
            return encode(Txn((), (DeleteKeys(prefix, prefix=True),)))
        return self.put()

    def apply(self, payloads: list[bytes], *, snapshot: bool = False) -> None:
        if snapshot:
            self.seen["snapshot"] += 1
            install(self.node, self.directory / f"snapshot-{self.seen['snapshot']}", *payloads)
        else:
            applied = self.node.environment.applied
            batch = encode_batch(Batch(0, tuple(map(Command, payloads))))
            entry = Entry(applied.index + 1, applied.term, EntryKind.COMMANDS, applied.time_ms, batch)
            apply(self.node.environment, [entry])
        assert self.node.revision == self.history.revision
        if self.rng.random() < 0.5:
            self.sweep()
        for callback in list(self.node.on_applied):
            callback()

    def sweep(self) -> None:
        while self.node.housekeeping.maintain():
            pass

    def new_request(self) -> pb.WatchCreateRequest:
        rng, revision = self.rng, self.history.revision
        low, high = sorted(rng.sample(KEYS, 2))
        key, end = rng.choice(((low, b""), (low, high), (low, b"\0"), (low[:1], end_of_prefix(low[:1])), (b"a", b"d")))
        past = rng.randint(max(1, self.history.floor - 1), revision)
        return pb.WatchCreateRequest(
            key=key,
            range_end=end,
            start_revision=rng.choice((0, 0, past, past, self.history.floor, revision + rng.randint(1, 4))),
            filters=rng.choice(([], [], [], [0], [1])),
            prev_kv=rng.random() < 0.5,
            fragment=rng.random() < 0.4,
            progress_notify=rng.random() < 0.5,
        )

    def step(self) -> None:
        rng, choice = self.rng, self.rng.random()
        client = rng.choice(self.clients)
        if choice < 0.2:
            self.apply([self.write() for _ in range(rng.choice((1, 1, 1, 4)))])
        elif choice < 0.21:
            self.apply([self.write() for _ in range(rng.randint(1, 12))], snapshot=True)
        elif choice < 0.35:
            if len(client.checker.watchers) + len(client.checker.requested) < 6:
                client.create(self.new_request())
        elif choice < 0.41:
            if client.checker.watchers:
                client.cancel(rng.choice(list(client.checker.watchers)))
        elif choice < 0.6:
            client.call.request(progress_request={})
        elif choice < 0.7:
            for stream in self.streams:
                if not stream.output.call.ended:
                    self.notifications.append(asyncio.create_task(stream._notify_idle()))
        elif choice < 0.97:
            client.call.read(rng.choice((0, 1, 300, 2000, float("inf"), float("inf"))))
        elif choice < 0.99:
            self.sweep()
        else:
            client.call.disconnect()

    def reconnect(self) -> None:
        """Resumes the watchers of each ended stream on a new stream, as etcd's Go client does."""
        for index, old in enumerate(self.clients):
            assert old.call.violations == []
            if old.call.ended:
                if old.call.error is not None:
                    assert (old.call.error.code, "compacted" in old.call.error.message) == (Code.UNAVAILABLE, True)
                    self.seen["aborted response"] += 1
                self.seen["parts"] += old.call.parts
                new = self.clients[index] = Client(self)
                for watcher in old.checker.watchers.values():
                    watcher.request.start_revision = watcher.resume_from
                    new.create(watcher.request)

    async def advance(self, count: int) -> None:
        await iterations(count)
        if self.failures:
            raise self.failures[0]
        self.reconnect()

    async def finish(self) -> None:
        """Once the clients read everything, a progress request must bring every watcher to the current revision."""
        self.apply([self.put() for _ in range(4)])  # These writes reach every future start revision.
        for _ in range(200):
            for client in self.clients:
                client.call.read()
            await self.advance(50)
            checkers = [client.checker for client in self.clients]
            positions = {watcher.resume_from for checker in checkers for watcher in checker.watchers.values()}
            if positions <= {self.history.revision + 1} and not any(one.requested or one.canceled for one in checkers):
                break
            for client in self.clients:
                client.call.request(progress_request={})
        else:
            pytest.fail("a watcher or a request made no progress")
        for client in self.clients:
            client.call.disconnect()
        await idle(self.node)
        assert (self.node.metrics.watchers, self.node.metrics.watchers_stalled) == (0, 0)


async def run_seed(directory: Path, seed: int, seen: Counter[str], monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_member(directory / "data") as member:
        member.node.settings = override(
            member.node.settings, watch_progress_seconds=3600, watch_match_bytes=20_000, watch_cache_bytes=10_000
        )
        member.node.scheduler.clock = itertools.count(0.0, (0.0003, 0.0001, 0.00002)[seed % 3]).__next__
        run = Run(member.node, directory, seed, seen)

        def recorded_stream(*arguments):
            run.streams.append(WatchStream(*arguments))
            return run.streams[-1]

        monkeypatch.setattr("oarlock.api.etcd.watch_stream.WatchStream", recorded_stream)
        for _ in range(STEPS):
            run.step()
            await run.advance(run.rng.choice((0, 1, 1, 2, 5, 30)))
        await run.finish()


async def test_watch_streams_match_the_model(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    seen: Counter[str] = Counter()
    for seed in SEEDS:
        print(f"seed {seed}")
        await run_seed(tmp_path / str(seed), seed, seen, monkeypatch)
    print(seen)
    assert [name for name in SITUATIONS if seen[name] < 3] == []


@pytest.mark.parametrize(
    ("revisions", "progress"),
    [([2], 0), ([1, 1], 0), ([2, 1], 0), ([1], 2), ([1, 2], 1)],
    ids=["gap", "duplicate", "reordered", "early progress", "stale progress"],
)
def test_checker_reports_a_wrong_stream(revisions: list[int], progress: int) -> None:
    history = History()
    history.put({b"a": b"1"})
    history.put({b"b": b"2"})
    checker = StreamChecker(history, Counter())
    checker.requested.append(pb.WatchCreateRequest(key=b"a", range_end=b"c", start_revision=1))
    header = pb.ResponseHeader(revision=2)
    responses = [pb.WatchResponse(header=header, created=True)]
    responses += [pb.WatchResponse(header=header, events=history.events[revision]) for revision in revisions]
    if progress:
        responses.append(pb.WatchResponse(header=pb.ResponseHeader(revision=progress), watch_id=-1))
    with pytest.raises(AssertionError):
        list(map(checker.check, responses))
