"""Several watchers receive large revisions at the same time, at different speeds, with the real size limits."""

import asyncio
import json
import random
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec
import pytest
from tests.support.in_process_member import RunningMember, running_member, until
from tests.support.models.kv_model import Model
from tests.unit.service.support import Client, subscribe, use_short_steps

from oarlock.api.kv.responses import KeyResponse, item_json
from oarlock.api.kv.watch_stream import PIECE_BYTES
from oarlock.kv.commands import DeleteKeys, PutKey, Txn, encode
from oarlock.kv.reads.history import PART_BYTES
from oarlock.service.watch import hub as watch_hub
from oarlock.service.watch.events import SLICE_CHANGES
from oarlock.service.watch.hub import WatchHub
from oarlock.service.watch.topics import PART_CHANGES
from oarlock.service.watch.watchers import Watcher, WatchRequest

COUNTS = sorted({1, 2, *(n * part + d for part in (PART_CHANGES, SLICE_CHANGES) for n in (1, 2) for d in (-1, 0, 1))})
VALUE_BYTES = (PIECE_BYTES - 130, PIECE_BYTES, 2 * PIECE_BYTES + 1, PART_BYTES // 2 + 1)
MAX_TURNS = 20_000

Message = tuple[int, list[dict[str, Any]]]


def key_json(item):
    return msgspec.to_builtins(item_json(KeyResponse, item))


class SlowClient(Client):
    """Stops reading after a write with the given probability."""

    def __init__(self, rng: random.Random, stalls: float) -> None:
        super().__init__()
        self.data, self._rng, self._stalls = bytearray(), rng, stalls

    def write(self, data: bytes) -> None:
        super().write(data)
        self.paused = self.paused or self._rng.random() < self._stalls

    def changes(self) -> list[Message]:
        """Parses NDJSON and server-sent events alike."""
        lines = [line.removeprefix(b"data: ") for line in self.data.splitlines()]
        messages = [json.loads(line) for line in lines if line.startswith(b"{")]
        return [(one["revision"], one["events"]) for one in messages if "events" in one]


@dataclass
class Watches:
    member: RunningMember
    hub: WatchHub
    rng: random.Random = field(default_factory=lambda: random.Random(0))
    model: Model = field(default_factory=Model)
    history: list[Message] = field(default_factory=list)  # every event has `prev` where there is one
    open: list[tuple[Watcher, SlowClient, int]] = field(default_factory=list)

    def watch(self, key: str = "", *, begin: int | None = None, stalls: float = 0.0, **options: Any) -> SlowClient:
        client, form = SlowClient(self.rng, stalls), {k: options.pop(k) for k in ("ndjson", "previous") if k in options}
        request = WatchRequest(key.encode(), start_revision=begin, **{"prefix": True, **options})
        watcher = subscribe(self.hub, client, request, **form)
        self.open.append((watcher, client, begin or self.model.revision + 1))
        return client

    async def write(self, *commands: Txn) -> None:
        """Proposes the commands together, so that the member applies them before the first reaches any watcher."""
        await asyncio.gather(*(self.member.node.propose(encode(one)) for one in commands))
        for command in commands:
            before = dict(self.model.now)
            self.model.apply(command)
            events = []
            for key, item in self.model.changes:
                deleted = {"type": "delete", "key": key.decode(), "mod_revision": self.model.revision}
                event = {"type": "put", **key_json(item)} if item else deleted
                events.append(event | ({"prev": key_json(before[key])} if key in before else {}))
            if events:
                self.history.append((self.model.revision, events))

    async def turn(self, resumes: float) -> None:
        for _, client, _ in self.open:
            if client.paused and self.rng.random() < resumes:
                client.resume()
        await asyncio.sleep(0)

    async def check(self) -> None:
        """Lets every watcher read until nothing more arrives, and compares what it received with the model."""
        quiet = received = 0
        for _ in range(MAX_TURNS):
            await self.turn(resumes=0.5)
            before, received = received, sum(len(client.data) for _, client, _ in self.open)
            quiet = quiet + 1 if received == before and not self.member.node.scheduler.is_busy else 0
            if quiet == 200:
                break
        for number, (watcher, client, begin) in enumerate(self.open):
            found, wanted = client.changes(), self._wanted(watcher, begin)
            assert not client.ended, number
            assert [(at, len(events)) for at, events in found] == [(at, len(events)) for at, events in wanted], number
            differing = [one[0] for one, other in zip(found, wanted, strict=True) if one != other]
            assert not differing, f"watcher {number} received wrong events for these revisions"

    def _wanted(self, watcher: Watcher, begin: int) -> list[Message]:
        interest = watcher.interest
        key, kinds = interest.key.decode(), {"put": interest.puts, "delete": interest.deletes}
        messages = []
        for revision, events in self.history:
            wanted = [
                {name: value for name, value in event.items() if name != "prev" or watcher.subscriber.with_previous}
                for event in events
                if kinds[event["type"]] and (event["key"].startswith(key) if interest.prefix else event["key"] == key)
            ]
            if wanted and revision >= begin:
                messages.append((revision, wanted))
        return messages


@pytest.fixture
async def watches(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Watches]:
    monkeypatch.setattr(watch_hub, "SLOW_SECONDS", 3600.0)  # a busy machine must not turn a stall into a timeout
    async with running_member(tmp_path / "data") as member:
        yield Watches(member, WatchHub(member.node))


def puts(prefix: str, count: int, value: str) -> Txn:
    return Txn((), tuple(PutKey(f"{prefix}{number:04}".encode(), value.encode()) for number in range(count)))


def random_command(rng: random.Random) -> Txn:
    prefix, letter = rng.choice(("a/", "b/")), rng.choice("pqrstuvw")
    many, large = puts(prefix, rng.choice(COUNTS), letter * rng.choice((1, 200))), rng.choice(VALUE_BYTES)
    return rng.choice(
        (
            *(many, many, puts(prefix, 1, letter), puts(prefix, 1 if large > 3 * PIECE_BYTES else 3, letter * large)),
            Txn((), (DeleteKeys(prefix.encode(), prefix=True),)),
            Txn((), (DeleteKeys(b"a/", prefix=True), *puts("b/", rng.choice(COUNTS), letter).then)),
        )
    )


@pytest.mark.parametrize("seed", range(8))
async def test_every_watcher_receives_the_events_of_the_model(watches: Watches, seed: int) -> None:
    rng = watches.rng = random.Random(seed)
    for _ in range(8):
        key, prefix = rng.choice((("", True), ("a/", True), ("b/", True), ("b/02", True), ("a/0256", False)))
        with_puts, with_deletes = rng.choice(((True, True), (True, True), (True, False), (False, True)))
        watches.watch(
            key,
            prefix=prefix,
            begin=rng.choice((None, 1, rng.randint(1, watches.model.revision + 2))),
            stalls=rng.choice((0.0, 0.3, 1.0)),
            ndjson=rng.random() < 0.5,
            previous=rng.random() < 0.5,
            puts=with_puts,
            deletes=with_deletes,
        )
        await watches.write(*(random_command(rng) for _ in range(rng.randint(1, 3))))
        for _ in range(rng.choice((0, 1, 3, 10))):
            await watches.turn(resumes=0.3)
    await watches.check()


@pytest.mark.parametrize(
    ("count", "size"), [(1, 3 * PIECE_BYTES), (3, PART_BYTES // 2), *((n, 200) for n in COUNTS[2:])]
)
async def test_watchers_receive_two_large_revisions_in_flight_correctly(
    watches: Watches, count: int, size: int
) -> None:
    """Two watchers are at the same offset of different revisions, and two others want `prev` as well."""
    await watches.write(puts("a/", count, "old"), puts("b/", count, "old"))
    for before in (False, True):
        for key in ("a/", "b/", ""):
            watches.watch(key, previous=before)
    await watches.write(puts("a/", count, "x" * size), puts("b/", count, "y" * size), puts("a/", 1, "small"))
    await watches.check()


async def test_a_slow_watcher_resumes_a_large_revision_while_a_faster_one_is_further_ahead(watches: Watches) -> None:
    use_short_steps(watches.member.node)
    fast, slow = watches.watch(), watches.watch()
    slow.paused = True
    await watches.write(puts("a/", 30 * SLICE_CHANGES, "x"))
    while b"a/%04d" % (2 * SLICE_CHANGES) not in fast.data:  # noqa: ASYNC110
        await asyncio.sleep(0)
    assert b"a/%04d" % (30 * SLICE_CHANGES - 1) not in fast.data
    slow.resume()
    await watches.check()


async def test_a_watcher_that_leaves_during_a_large_message_does_not_disturb_the_others(watches: Watches) -> None:
    for turns in range(6):
        for _ in range(2):
            watches.watch(stalls=0.3)
        await watches.write(puts("a/", 2 * SLICE_CHANGES + 1, str(turns) * 100))
        for _ in range(turns):
            await watches.turn(resumes=0.5)
        watcher, client, _ = watches.open.pop(-2)
        watches.hub.close(watcher)
        length = len(client.data)
        client.resume()
        await watches.check()
        assert len(client.data) == length


@pytest.mark.parametrize("size", [1, PIECE_BYTES // 2, 2 * PIECE_BYTES])
async def test_all_watchers_are_served_even_if_one_iteration_is_not_enough(watches: Watches, size: int) -> None:
    use_short_steps(watches.member.node)
    for _ in range(40):
        watches.watch()
    await watches.write(*(puts("a/", 1, letter * size) for letter in "xyz"))
    await watches.check()


@pytest.mark.parametrize(
    "revisions",
    [PART_CHANGES // 3, PART_CHANGES // 3 + 1, PART_CHANGES + 1],
)
async def test_small_revisions_are_not_split_at_the_edge_of_a_part(watches: Watches, revisions: int) -> None:
    watches.watch()
    await watches.write(*(puts("a/", 3, str(number)) for number in range(revisions)))
    watches.watch(begin=1)
    await watches.check()


@pytest.mark.parametrize(("count", "size"), [(1, 2 * PIECE_BYTES), (PART_CHANGES + 1, 1)])
async def test_a_watcher_that_times_out_before_a_large_message_resumes_with_it(
    watches: Watches, monkeypatch: pytest.MonkeyPatch, count: int, size: int
) -> None:
    client = watches.watch()
    await watches.write(puts("a/", 1, "small"))
    await watches.check()
    monkeypatch.setattr(watch_hub, "SLOW_SECONDS", 0.0)
    client.paused = True
    await watches.write(puts("a/", count, "x" * size), puts("a/", 1, "later"))
    await until(watches.member.node, lambda: client.ended)
    assert (client.messages[-1]["code"], client.messages[-1]["from"]) == ("too_slow", 2)
