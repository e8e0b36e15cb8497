"""Runs a real Node on a simulated event loop, disk and network. The process can be killed, paused and restarted.

The simulated parts are injected through the member's `Host`. Sizes and retention times are scaled down, so that short
runs include snapshots and compactions.
"""

import asyncio
import errno
import itertools
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import lmdb
from tests.simulation.checks import coverage
from tests.simulation.infrastructure.command_thread import SimulatedCommandThread
from tests.simulation.infrastructure.disk import Disk, LogThread, log_thread_of
from tests.simulation.infrastructure.http_exchange import mark_writes
from tests.simulation.infrastructure.network import Client, Network
from tests.simulation.infrastructure.query_threads import SimulatedQueryThreads
from tests.simulation.infrastructure.scheduler import RATES, Loop, Violated, World
from tests.support.settings import override

from oarlock.api.counters import HttpCounts
from oarlock.api.etcd.adapter import EtcdAdapter
from oarlock.api.kv.app import KvApp
from oarlock.api.limits import Limits
from oarlock.api.machine.app import MachineApp
from oarlock.api.routing.base_app import RawApp
from oarlock.kv import retention
from oarlock.kv.machine import KvMachine, KvSession
from oarlock.kv.metadata import KV
from oarlock.machine import ApplyContext, Result, StateMachine, StateOutOfSpace, StateSummary, Trees
from oarlock.machine.environment import Environment
from oarlock.runtime.custom.user_threads import UserThreads
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.host.verifier import verify_in_thread
from oarlock.runtime.node import Node
from oarlock.runtime.settings import NodeSettings, Tuning
from oarlock.storage.errors import Corrupt, StorageError
from oarlock.typed import TypedMachine

TOKEN = "simulated"
DIVERGENCE_KEY = b"astray"  # This record changes the state hash, although the state passes every check for damage.
PORT = 2380  # the initial peer port
RETAIN_MS = 3_000  # how long the store retains its history
KEEP_REVISIONS = 5
COMMAND_TIMEOUT_SECONDS = 1.0
LIMITS = Limits(request_seconds=3.5)  # longer than the wait for a leader, shorter than most clients' timeouts


class NoSpace(lmdb.Error):
    """LMDB's error for a full disk. It must be injected, because LMDB's files are outside the simulated disk."""

    code = errno.ENOSPC


class ForgetfulKv(KvMachine):
    """The production store, except that it compacts its history within seconds, and notices a simulated full disk."""

    def __init__(self, is_full: Callable[[], bool]) -> None:
        self.has_no_room = is_full
        self._reached = 0

    def is_full(self, index: int) -> bool:
        """An entry can always be applied again, because LMDB rebuilds a lost transaction in memory (rule 49)."""
        if index > self._reached and not self.has_no_room():
            self._reached = index
        return index > self._reached

    def begin(self, trees: Trees) -> KvSession:
        return ForgetfulSession(trees, self.is_full)

    def head(self, trees: Trees) -> StateSummary:
        summary = super().head(trees)
        if trees.txn.get(DIVERGENCE_KEY, None, trees.named[KV]) is None:
            return summary
        return summary._replace(digest=summary.digest + DIVERGENCE_KEY)

    def housekeeping(self, trees: Trees, time_ms: int, keep_revisions: int | None, keep_ms: int = 0) -> bytes | None:
        return super().housekeeping(trees, time_ms + retention.RETAIN_MS - RETAIN_MS, keep_revisions, keep_ms)


class NewerKv(ForgetfulKv):
    """A future version of the store, whose new behavior must wait for the cluster version. See rule 34 (mixed
    versions).

    It counts changes in the state hash, so the hashes differ if one member activates the behavior before another.
    """

    version = KvMachine.version + 1
    trees = (*KvMachine.trees, "newer")

    def head(self, trees: Trees) -> StateSummary:
        summary = super().head(trees)
        changes = trees.txn.get(b"changes", b"", trees.named["newer"]) if "newer" in trees.named else b""
        return summary._replace(digest=summary.digest + changes)

    def begin(self, trees: Trees) -> KvSession:
        return NewerSession(trees, self.is_full)


class ForgetfulSession(KvSession):
    __slots__ = ("_is_full",)

    def __init__(self, trees: Trees, is_full: Callable[[int], bool]) -> None:
        super().__init__(trees)
        self._is_full = is_full

    def apply(self, payload: bytes, context: ApplyContext) -> Result:
        if self._is_full(context.index):
            raise NoSpace("no room to apply")
        return super().apply(payload, context)


class NewerSession(ForgetfulSession):
    __slots__ = ("_newer",)

    def __init__(self, trees: Trees, is_full: Callable[[int], bool]) -> None:
        super().__init__(trees, is_full)
        self._newer = trees.txn, trees.named["newer"]

    def apply(self, payload: bytes, context: ApplyContext) -> Result:
        before = self.revision
        result = super().apply(payload, context)
        if context.cluster_version >= NewerKv.version and self.revision > before:
            txn, tree = self._newer
            txn.put(b"changes", b"%d" % (int(txn.get(b"changes", b"0", tree)) + 1), db=tree)
        return result


def store(process: Process) -> StateMachine:
    """Returns the default state machine for the process's version."""
    return (NewerKv if process.newer else ForgetfulKv)(process.no_space_to_apply)


@contextmanager
def tracking_lmdb() -> Iterator[None]:
    """Records the LMDB files that each process opens, so that its death closes all of them, as the kernel would.

    Also makes the commit of a shared transaction fail while the disk is full.
    """
    open_file, flush = lmdb.open, Environment.flush

    def flush_or_fail(environment: Environment) -> None:
        machine = environment.machine
        if environment.pending.entries and isinstance(machine, ForgetfulKv) and machine.has_no_room():
            environment.pending.take().abort()
            raise StateOutOfSpace("no room to commit")
        flush(environment)

    def open_and_track(*arguments: Any, **options: Any) -> lmdb.Environment:
        opened = open_file(*arguments, **options)
        if isinstance(loop := asyncio._get_running_loop(), Loop):
            loop.open_files.append(opened)
        return opened

    with patch.object(lmdb, "open", open_and_track), patch.object(Environment, "flush", flush_or_fail):
        yield


class Process:
    def __init__(self, world: World, network: Network, name: str, root: Path) -> None:
        self.world, self.network, self.name = world, network, name
        self.member_name = name  # A copy runs on another host under the name of its original.
        self.scope = ""
        self.disk = Disk(world.rng, root / name)
        self.loop = Loop(world, name)
        self.loop.dead = True
        self.node: Node | None = None
        self._api: RawApp | None = None
        self._etcd: EtcdAdapter | None = None
        self.commands: SimulatedCommandThread | None = None  # only with a custom state machine
        self.command_delay: Callable[[], float] = lambda: 0.0  # draws the duration of a round of commands
        self.newer = False
        self.election_timeout_seconds = 1.0
        self.machine: Callable[[Process], StateMachine] = store
        self.settings: dict[str, Any] = {}  # overrides fields of NodeSettings and Tuning at the next start
        self.port = PORT  # of its peer URL
        self.start_error: Exception | None = None
        self.exit_reason: str | None = None
        self.wall_offset_ms = 0
        self._swaps = itertools.count()
        self._pods = itertools.count()
        self._starts = itertools.count()
        self.exit_callbacks: list[Callable[[], None]] = []  # callbacks that run once, when the process next ends
        network.processes[name] = self

    @property
    def up(self) -> bool:
        return not self.loop.dead

    @property
    def peer_url(self) -> str:
        return f"http://{self.name}:{self.port}"

    @property
    def log(self) -> LogThread | None:
        if self.node is None or self.node.driver is None:
            return None
        thread = self.node.driver.data.log_tail.writer
        assert isinstance(thread, LogThread)
        return thread

    @property
    def api(self) -> RawApp | None:
        """The client application for keys or commands, or None until the member has started.

        The FastAPI routes are omitted, because FastAPI never frees an application, which would leak the whole scenario.
        """
        if self._api is None and self.node is not None:
            if isinstance(machine := self.node.machine, TypedMachine):
                self._api = MachineApp(self.node, machine, LIMITS, HttpCounts())
            else:
                self._api = KvApp(self.node, LIMITS, HttpCounts())
        return self._api

    @property
    def etcd(self) -> EtcdAdapter:
        """The running member's adapter for etcd's API, which shares its store with `api`."""
        if self._etcd is None:
            self._etcd = EtcdAdapter(self.api.consensus, self.api.store, LIMITS, HttpCounts())
        return self._etcd

    @property
    def state(self) -> Environment | None:
        """The member's current state. Installing a snapshot replaces this object."""
        return self.node.driver.environment if self.node is not None and self.node.driver is not None else None

    def start(self) -> None:
        world = self.world
        assert not self.up
        self.loop = Loop(world, self.name, rate=world.rng.choice(RATES))
        self.loop.on_error = self._uncaught
        self.loop.thread_seconds, self.loop.defer_if_hung = self.disk.thread_seconds, self.disk.defer_if_hung
        self.exit_reason = self.start_error = None
        world.note(self.name, "starts with the newer version" if self.newer else "starts")
        self.loop.create_task(self._run())

    async def _run(self) -> None:
        loop, ticks = self.loop, itertools.count()

        def work_clock() -> float:
            loop.handover("entries are applied")
            return next(ticks) * 0.0007  # With this step, each time slice applies a few commands.

        def command_thread(loop: Loop, on_late: Callable[[], None]) -> SimulatedCommandThread:
            self.commands = SimulatedCommandThread(loop, on_late, lambda: self.command_delay())
            return self.commands

        host = Host(
            monotonic=loop.time,
            work_clock=work_clock,
            major_faults=lambda: 0,
            throttled_seconds=None,
            wall_ms=lambda: self.world.wall_ms() + self.wall_offset_ms,
            rng=self.world.rng,
            election_rng=self.world.rng,
            files=self.disk,
            log_thread=log_thread_of(self.disk),
            peer_client=lambda tokens: Client(self.network, self, tokens),
            verify=verify_in_thread,
            trace_faults=nullcontext,
            run_threads=lambda: None,
            after_startup=lambda: None,
            process_id=lambda: f"{self.name}.{next(self._starts)}",
        )
        settings = NodeSettings(
            name=self.member_name,
            scope=self.scope,
            data_dir=self.disk.root,
            peer_url=self.peer_url,
            further_peers=tuple(one.peer_url for one in self.network.processes.values() if one.port != PORT),
            client_url=f"http://{self.name}:2379",
            token=TOKEN,
            pod_uid=f"pod-{next(self._pods)}",
            election_timeout_seconds=self.election_timeout_seconds,
            snapshot_entries=60,
            snapshot_wal_bytes=48 << 10,
            log_tail_bytes=0,
            tuning=Tuning(
                segment_bytes=16 << 10,
                trailing_bytes=2 << 10,
                low_space_bytes=1 << 16,
                ballast_bytes=1 << 14,
                idle_file_check_seconds=0.0,
            ),
            keep_revisions=KEEP_REVISIONS,
            command_timeout_seconds=COMMAND_TIMEOUT_SECONDS,
        )
        threads = UserThreads(command_thread, SimulatedQueryThreads)  # type: ignore[arg-type]
        try:
            node = await Node.start(override(settings, **self.settings), self.machine(self), self._fatal, host, threads)
        except (Corrupt, StorageError) as error:
            self.start_error = error
            self.world.note(self.name, f"does not start: {error}")
            return
        except OSError as error:  # Exit as `oarlock serve` does. The scenario restarts the process.
            self._fatal(f"does not start: {error}")
            return
        node.transport.options = replace(node.transport.options, range_bytes=12 << 10)
        self.node = node
        coverage.tap_messages(self.world, node)
        mark_writes(node)

    def no_space_to_apply(self) -> bool:
        full = self.disk.capacity_bytes is not None and self.disk.free_bytes(self.disk.root) == 0
        if full:
            self.world.reach("machine: no room to apply")
        return full

    def kill(self, *, power: bool = False) -> None:
        """Simulates `kill -9`, or with `power` a power loss of the host."""
        self.world.note(self.name, "power loss" if power else "killed")
        if self.log is not None:
            self.log.crash(self.world.rng)
        self._end()
        if power:
            self.disk.power_loss()
        else:
            self.disk.kill()

    def swap_disk(self, other: Disk | None) -> Disk:
        """Replaces the disk with `other`, or with an empty disk, and returns the previous disk."""
        assert not self.up
        aside = self.disk.root.with_name(f"{self.name}-aside-{next(self._swaps)}")
        taken = self.disk
        taken.root.rename(aside)
        taken.aside = aside
        if other is None:
            self.disk = Disk(self.world.rng, taken.root)
        else:
            assert other.aside is not None
            other.aside.rename(other.root)
            self.disk = other
        return taken

    def gone(self, *, power: bool) -> None:
        """Ends the process after a clean stop. With `power`, the host then loses power."""
        self.world.note(self.name, "has stopped, then lost power" if power else "has stopped")
        self._end()
        if power:
            self.disk.power_loss()
        else:
            self.disk.kill()

    def _end(self) -> None:
        exit_callbacks, self.exit_callbacks = self.exit_callbacks, []
        for callback in exit_callbacks:
            callback()
        node, self.node, self._api, self._etcd = self.node, None, None, None
        self.loop.kill()
        self.disk.hung = False
        self.disk.waiting.clear()
        self.network.died(self)
        if node is not None:
            coverage.record_counters(self.world, node)
            if node.driver is not None:
                node.driver.environment.close()
        if self.commands is not None:
            self.commands.end()
        while self.loop.open_files:
            self.loop.open_files.pop().close()

    def _fatal(self, why: str) -> None:
        """Exits after a fatal error. See rule 5 (disk failures and full disks)."""
        self.exit_reason = why
        self.world.note(self.name, f"ends: {why}")
        self.loop.call_soon(self._exit)

    def _exit(self) -> None:
        self.world.reach("storage: a failed write ended the process")
        self._end()
        self.disk.kill()

    def _uncaught(self, context: dict[str, Any]) -> None:
        error = context.get("exception")
        self.world.violation = Violated(f"[uncaught] {self.name}: {context.get('message')}: {error!r}")
        self.world.violation.__cause__ = error
