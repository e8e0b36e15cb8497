"""Runs a chaos test: starts real members under load, lets the test inject faults, and then runs all checkers.

    async with trial(tmp_path, "a", "b", "c") as t:
        async with t.fault("kill -9 of the leader") as seen:
            ...  # Inject the fault, and record evidence that it took effect.
            seen.saw("ended by the signal", member.process.returncode == -9)
            ...  # Heal the fault, here or after this block.
    # All checkers have passed at this point.

A fault starts only under a steady load, and after a minimum number of operations. The test must heal its faults before
the trial ends, because the final checks need a response from every member. The members and the load are always stopped,
even after a failure.
"""

import asyncio
import contextlib
import pathlib
import time
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

import httpx
from tests.chaos import oracles
from tests.chaos.disks import Disk
from tests.chaos.namespaces import Network
from tests.support.load.generator import Load
from tests.support.load.history_checker import ABSENT, Read, Seen
from tests.support.metrics import metric
from tests.support.process_cluster import MemberProcess, ProcessCluster

ELECTION_SECONDS = 1.0  # Each election timeout is chosen randomly from [T, 2T).
REQUEST_SECONDS = 2.0  # the members' request timeout; the clients wait one second longer
OPTIONS = ("--request-timeout-ms", str(int(REQUEST_SECONDS * 1000)))
STATUS_SECONDS = 1.0  # This timeout is short, because a paused or hung member never responds.


@dataclass
class ChaosMember(MemberProcess):
    """A member that can have its own network namespace (`host`, `wrapper`) and its own disk (`mount_point`)."""

    wrapper: tuple[str, ...] = ()
    mount_point: pathlib.Path | None = None

    @property
    def directory(self) -> pathlib.Path:
        return (self.mount_point or self.root) / self.name

    def start(self, *wrapper: str) -> None:
        super().start(*self.wrapper, *wrapper)

    @property
    def pid(self) -> int:
        assert self.process is not None, f"member {self.name} has not been started"
        return self.process.pid

    def kernel_state(self) -> str:
        """Returns the process state from /proc/PID/stat, such as T (stopped) or D (waiting for a disk)."""
        return _state_letter(pathlib.Path(f"/proc/{self.pid}/stat"))

    def thread_states(self) -> str:
        """Returns one state letter for each thread of the process."""
        return "".join(_state_letter(task / "stat") for task in pathlib.Path(f"/proc/{self.pid}/task").iterdir())

    def log_lines_with(self, word: str, since: int = 0) -> list[str]:
        """Returns the log lines that contain `word`, starting at the byte offset `since`."""
        return [line for line in self.log.read_bytes()[since:].decode().splitlines() if word in line]


class ChaosCluster(ProcessCluster):
    """A cluster that polls its members concurrently, so that an unresponsive member does not block the test."""

    members: dict[str, ChaosMember]  # type: ignore[assignment]

    def __init__(
        self, root: pathlib.Path, options: Iterable[str], network: Network | None, disks: Mapping[str, Disk]
    ) -> None:
        super().__init__(root, options)
        self.network, self.disks = network, disks
        self.wrappers: dict[str, tuple[str, ...]] = {}  # command prefixes by member, which must be set before `add`

    def add(self, name: str) -> ChaosMember:
        member = ChaosMember(name, self.root, self.token_file, self.options, self.python)
        member.wrapper = self.wrappers.get(name, ())
        if self.network is not None:
            host = self.network.hosts.get(name) or self.network.add(name)
            member.host, member.wrapper = host.address, (*host.wrapper, *member.wrapper)
        if name in self.disks:
            member.mount_point = self.disks[name].mount_point
        self.members[name] = member
        member.start()
        return member

    async def statuses(self, *names: str) -> dict[str, dict[str, Any]]:
        """Returns the statuses of the members that respond within `STATUS_SECONDS`."""

        async def one(name: str) -> tuple[str, dict[str, Any]] | None:
            with contextlib.suppress(httpx.HTTPError):
                url = f"{self.members[name].peer_url}/admin/status"
                response = await self.http.get(url, timeout=STATUS_SECONDS)
                response.raise_for_status()
                return name, response.json()
            return None

        found = await asyncio.gather(*(one(name) for name in names or list(self.members)))
        return dict(each for each in found if each is not None)

    async def until(
        self, what: str, condition: Callable[[dict[str, dict[str, Any]]], object], seconds: float = 20
    ) -> float:
        """Waits until the statuses satisfy `condition`, and returns the elapsed seconds. Fails after `seconds`."""
        started_at = time.monotonic()
        while True:
            found = await self.statuses()
            if condition(found):
                return time.monotonic() - started_at
            summary = {n: (s["state"], s["role"], s["term"], s["applied_index"]) for n, s in found.items()}
            assert time.monotonic() < started_at + seconds, (
                f"timed out after {seconds} s waiting for {what!r}; (state, role, term, applied index) by member: "
                f"{summary}"
            )
            await asyncio.sleep(0.05)

    async def metric(self, name: str, series: str) -> float:
        """The sum of a metric's samples."""
        return (await self.metrics(name, series))[0]

    async def metrics(self, name: str, *wanted: str) -> list[float]:
        """Returns several metrics from one scrape, so that a histogram's `_count` and `_sum` are consistent."""
        text = (await self.http.get(f"{self.members[name].ops_url}/metrics")).text
        return [metric(text, series) for series in wanted]


@dataclass
class Trial:
    cluster: ChaosCluster
    load: Load
    names: tuple[str, ...]
    observations: list[oracles.Observation] = field(default_factory=list)
    expected_errors: list[str] = field(default_factory=list)  # substrings of the errors that the faults may log

    def member(self, name: str) -> ChaosMember:
        return self.cluster.members[name]

    def others(self, *but: str) -> list[str]:
        return [name for name in self.names if name not in but]

    async def leader(self, *, other_than: str = "") -> str:
        return await self.cluster.leader(other_than=other_than)

    @contextlib.asynccontextmanager
    async def fault(self, name: str) -> AsyncIterator[oracles.Observation]:
        """Waits for a steady load, runs the block that injects a fault, and waits for the next acknowledged write.

        The block must record evidence of the fault in the yielded `Observation`.
        """
        seen = oracles.Observation(name)
        await self.load.steady()
        await self.acknowledged(oracles.MIN_OPERATIONS - len(self.load.acknowledged))
        oracles.check_enough_operations(self.load.history)
        async with self.load.disturb(name):
            yield seen
        seen.check()
        self.observations.append(seen)

    async def acknowledged(self, count: int = 50, seconds: float = 20) -> None:
        """Waits until `count` more writes are acknowledged, which shows that the cluster is available."""
        target, end = len(self.load.acknowledged) + count, time.monotonic() + seconds
        while len(self.load.acknowledged) < target:
            assert time.monotonic() < end, (
                f"{target - len(self.load.acknowledged)} of {count} expected writes were not acknowledged within "
                f"{seconds} s"
            )
            await asyncio.sleep(0.02)

    async def nothing_acknowledged(self) -> None:
        """Checks that a cluster without a majority acknowledges no write, once the requests in flight have ended."""
        await asyncio.sleep(3 * ELECTION_SECONDS)  # There is no event to wait for.
        count = len(self.load.acknowledged)
        await asyncio.sleep(ELECTION_SECONDS)
        assert len(self.load.acknowledged) == count, (
            f"{len(self.load.acknowledged) - count} writes were acknowledged without a majority"
        )

    async def wait_until_healthy(self, *names: str) -> None:
        """Wait until every member participates."""
        await self.cluster.participating(*(names or self.names))

    async def check_oracles(self) -> None:
        """Runs all checkers. The load must have stopped."""
        await self.cluster.participating(*self.names)
        elected = self.cluster.elected()
        assert elected, "no log names a leader, so the check for two leaders in one term has no input"
        verdict = self.load.check_history(await self.load.final_reads(), elected)
        print(verdict.table())
        for observation in self.observations:
            print(observation)
        verdict.check()
        assert self.observations, "no fault was injected; use Trial.fault()"
        wrong = oracles.not_linearizable(self.load.history)
        assert not wrong, f"the linearizability check failed (no) or was undecided (unknown) for these keys: {wrong}"
        unequal = oracles.unequal_states(await self.all_at_one_index(), self.names)
        assert not unequal, f"the comparison of the members' states failed: {unequal}"
        complaints = oracles.unexpected(self.cluster.complaints(), self.expected_errors)
        assert not complaints, f"members logged unexpected errors: {complaints}"
        self.load.record()

    async def all_at_one_index(self) -> dict[str, dict[str, Any]]:
        """Waits until all members report the same applied index, and returns those statuses.

        A second poll could return different indexes, or time out.
        """
        accepted: dict[str, dict[str, Any]] = {}

        def equal(found: dict[str, dict[str, Any]]) -> bool:
            nonlocal accepted
            accepted = found
            return not oracles.incomparable(found, self.names)

        await self.cluster.until("equal applied indices", equal)
        return accepted


@contextlib.asynccontextmanager
async def trial(
    root: pathlib.Path,
    *names: str,
    network: Network | None = None,
    disks: Collection[Disk] = (),
    wrappers: Mapping[str, tuple[str, ...]] | None = None,
    options: Iterable[str] = (),
) -> AsyncIterator[Trial]:
    """Yields a cluster under load. Runs all checkers after the block, and always stops the members."""
    cluster = ChaosCluster(root, [*OPTIONS, *options], network, {disk.name: disk for disk in disks})
    cluster.wrappers.update(wrappers or {})
    try:
        await cluster.begin(*names)
        members = {name: cluster.members[name].client_url for name in names}
        load = Load(list(members.values()), members=members, timeout_seconds=REQUEST_SECONDS + 1)
        running = Trial(cluster, load, names)
        async with load.running():
            yield running
        await running.check_oracles()
    except BaseException:
        _print_log_tails(cluster)
        raise
    finally:
        for disk in disks:  # A process that is blocked on a frozen disk cannot exit.
            disk.thaw()
        await cluster.close()


def _print_log_tails(cluster: ChaosCluster) -> None:
    """Prints the last lines of each member's log, to help diagnose a failure."""
    for member in cluster.members.values():
        if member.log.exists():
            print(f"--- {member.name}", *member.log.read_text(errors="replace").splitlines()[-25:], sep="\n")


def _state_letter(stat: pathlib.Path) -> str:
    try:
        return stat.read_text().rpartition(")")[2].split()[0]
    except FileNotFoundError, ProcessLookupError:
        return ""


async def read_while_paused(load: Load, member: str, url: str, keys: Iterable[str], started: asyncio.Event) -> int:
    """Reads all keys concurrently through a paused member, and returns the number of successful reads.

    The kernel queues the requests, and the caller resumes the member once `started` is set. The reads are linearizable,
    and are added to the load's history.
    """

    async def one(http: httpx.AsyncClient, key: str) -> int:
        begin = time.monotonic()
        try:
            response = await http.get(f"{url}/v1/kv/{key}")
        except httpx.TransportError:
            return 0
        seen = _seen(response)
        if seen is None:
            return 0
        load.history.append(Read(member, key, begin, time.monotonic(), seen))
        return 1

    limits = httpx.Limits(max_connections=None)
    async with httpx.AsyncClient(timeout=20, trust_env=False, limits=limits) as http:
        tasks = [asyncio.ensure_future(one(http, key)) for key in keys]
        await asyncio.sleep(0.3)  # No event shows when the kernel has queued the requests.
        started.set()
        return sum(await asyncio.gather(*tasks))


def _seen(response: httpx.Response) -> Seen | None:
    if response.status_code == 404 and response.json().get("code") == "key_not_found":
        return ABSENT
    if response.status_code != 200:
        return None
    number = int(response.content.split(b" ", 1)[0])
    return Seen(number, int(response.headers["oarlock-version"]), int(response.headers["etag"].strip('"')))
