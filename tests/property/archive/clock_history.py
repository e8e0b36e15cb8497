"""Runs an archiver's follower and maintenance in virtual time, against a cluster whose hosts step their clocks.

As a program, it archives histories with the sources on PYTHONPATH, which may be those of release 0.4.0.
"""

import asyncio
import hashlib
import random
import sys
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import msgspec
from tests.support.state_machine_driver import WALL_MS, Driver

from oarlock.archive.objects import create_object, load_catalog
from oarlock.archive.writing import follower, maintenance, state
from oarlock.archive.writing import members as members_module
from oarlock.archive.writing.members import Members
from oarlock.archive.writing.pack_base import pack_base
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.archive.writing.spool import Spool
from oarlock.kv import KvMachine, encode_put
from oarlock.machine import Batch, Command, encode_batch
from oarlock.peers.log_page import EntryId, LogPage
from oarlock.raft.types import EntryKind

try:
    from oarlock.object_store.folder import Folder
except ModuleNotFoundError:  # The package had this name up to release 0.5.0.
    from oarlock.stores.folder import Folder

TICK = 20  # seconds from one poll to the next
HOUR, YEAR = 3600, 365 * 86_400
EVERY_CLOCK = ("leader", "member", "archiver")


@dataclass(frozen=True)
class Step:
    """From the second `start` to `end`, these clocks are wrong by `seconds`."""

    clocks: tuple[str, ...]
    start: int
    end: int
    seconds: int


@dataclass
class History:
    """All times are true seconds since the start."""

    steps: list[Step]
    writes: list[int]  # The write at `writes[n]` makes revision n + 1.
    seconds: int
    elections: list[int] = field(default_factory=list)
    restarts: list[int] = field(default_factory=list)  # of the archiver
    keep_seconds: int = 10 * YEAR

    def revision_at(self, second: float) -> int:
        return sum(write <= second for write in self.writes)

    def revision_of(self, index: int) -> int:
        """The log has a version entry, and then one entry for each election and each write."""
        entries = sorted([*((second, 0) for second in self.elections), *((second, 1) for second in self.writes)])
        return sum(is_write for _, is_write in entries[: index - 1])

    def error_of(self, clock: str, second: float) -> int:
        return sum(step.seconds for step in self.steps if clock in step.clocks and step.start <= second < step.end)


def random_history(seed: int) -> History:
    """Steps that the leader and the archiver share last less than five minutes. The others can last to the end."""
    rng, seconds, steps = random.Random(seed), 2400, []
    sizes = rng.sample((90, 200, 700, HOUR, YEAR), 3)
    for number, size in enumerate(sizes[: rng.randint(1, 3)]):
        clocks = rng.choice([EVERY_CLOCK, EVERY_CLOCK[1:], EVERY_CLOCK[:2], EVERY_CLOCK[::2], (EVERY_CLOCK[seed % 3],)])
        is_brief = {"leader", "archiver"} <= set(clocks) or number > 0 or rng.random() < 0.5
        start = rng.randrange(100, 1700)
        end = start + (rng.randrange(20, 280) if is_brief else rng.randrange(300, 1500))
        steps.append(Step(clocks, start, end, size * rng.choice((-1, 1))))
    idle = rng.randrange(seconds)
    writes = sorted(rng.sample(range(1, seconds - TICK), rng.choice((15, 150))))
    writes = [write for write in writes if not idle <= write < idle + 400]
    elections, restarts = (rng.sample(range(seconds), rng.choice((0, 0, 2))) for _ in range(2))
    return History(steps, [*writes, seconds - 1], seconds, elections, restarts, rng.choice((900, 10 * YEAR)))


class Cluster(Members):
    def __init__(self, history: History, driver: Driver) -> None:
        super().__init__(["member"], str)
        self.history, self.driver, self.second, self._term, self._lost_ms = history, driver, 0, 1, 0
        driver.version(KvMachine.version)

    def clock_ms(self, clock: str) -> int:
        return WALL_MS + 1000 * (self.second + self.history.error_of(clock, self.second))

    def run_until(self, end: int) -> None:
        driver = self.driver
        while self.second < end:
            self.second += 1
            if self.second in self.history.elections:  # The cluster time continues from the last entry.
                self._term, self._lost_ms = self._term + 1, 1000 * (self.second + 1) - driver.time_ms
                driver.apply([driver.entry(EntryKind.NOOP, b"a-0000000000000000", self._term)])
            if self.second in self.history.writes:
                driver.time_ms = 1000 * (self.second + 1) - self._lost_ms
                batch = Batch(self.clock_ms("leader"), (Command(encode_put(b"key", b"%d" % self.second)),))
                driver.apply([driver.entry(EntryKind.COMMANDS, encode_batch(batch), self._term)])

    async def page(self, url, after=None):
        entries, applied = self.driver.entries, self.driver.environment
        after = len(entries) if after is None else after
        head = "main", False, False, self.clock_ms("member"), True, EntryId.of(entries[-1])
        return LogPage(*head, applied.revision, applied.state_hash, EntryId.of(entries[after - 1]), entries[after:])

    async def download(self, url, timeline, path):
        self.driver.environment.copy_to(path)
        if not hasattr(members_module, "Download"):  # Release 0.4.0 also runs this module.
            return self.clock_ms("archiver")
        return members_module.Download(self.clock_ms("archiver"), hashlib.sha256(path.read_bytes()).hexdigest())


async def run_inline(function, *arguments, **options):
    """Replaces `asyncio.to_thread`, whose thread switches would take most of the time."""
    return function(*arguments, **options)


async def archive(history: History, root: Path, *, checks_retention: bool = True) -> dict:
    """Writes `root / "archive"`, and returns the archiver's status after each poll, by the second.

    After each round of maintenance, it checks that the start of the retention still has a base.
    """

    async def prepare_base(url, path, time_ms, recipients):
        return pack_base(path, time_ms, recipients)

    root.mkdir(parents=True, exist_ok=True)  # noqa: ASYNC240
    settings = ArchiverSettings(interval_seconds=TICK, keep_seconds=history.keep_seconds, base_seconds=400)
    store, statuses = Folder(root / "archive", "archive"), {}
    with ExitStack() as stack:
        cluster = Cluster(history, stack.enter_context(closing(Driver(root / "state.mdb", KvMachine()))))
        clocks = SimpleNamespace(time_ns=lambda: cluster.clock_ms("archiver") * 10**6, monotonic=lambda: cluster.second)
        stack.enter_context(patch.object(asyncio, "to_thread", run_inline))
        for module in (state, follower, maintenance):
            stack.enter_context(patch.object(module, "time", clocks))
        stack.enter_context(patch.multiple(maintenance, prepare_base=prepare_base, LOG_WAIT_SECONDS=0))
        for second in range(0, history.seconds + 4 * TICK, TICK):
            cluster.run_until(second)
            if is_new := not second or any(second - TICK < restart <= second for restart in history.restarts):
                progress = state.ArchiverState()
                spool = Spool(root, settings, progress)
                reader = follower.Follower(cluster, await load_catalog(store), spool, settings, progress)
                keeper = maintenance.Maintenance(store, cluster, root, settings, progress)
            while await reader.poll():
                pass
            while not spool.empty.is_set():
                timeline, name, *_, data = await spool.oldest()  # The releases return different tuples.
                await create_object(store, f"{timeline}/{name.path}", data)
                keeper.on_uploaded(timeline, name)
                await spool.remove_oldest()
            if is_new or second % 200 == 0 or any(0 <= second - step.start < TICK for step in history.steps):
                await keeper._run_round()
                if checks_retention:
                    oldest = (await load_catalog(store)).ranges[0].start.revision
                    assert oldest <= history.revision_at(second - history.keep_seconds), (second, history)
            statuses[second] = progress.status()
    return statuses


if __name__ == "__main__":
    for name, history in msgspec.json.decode(sys.stdin.buffer.read(), type=dict[str, History]).items():
        asyncio.run(archive(history, Path(sys.argv[1], name), checks_retention=False))
