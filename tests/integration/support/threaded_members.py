"""Runs embedded members in background threads of the test process, and defines the state machine for these tests."""

import contextlib
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

from tests.support.process_cluster import free_ports
from tests.support.waiting import wait_until

from oarlock import Machine, Member, Rejected, Table, Value, command, query
from oarlock.embedded import ThreadedMember
from oarlock.runtime.node import Node

PATIENCE_SECONDS = 60.0
TOKEN = "a-secret-of-all-members"


class Tally(Machine):
    total: Value[int] = Value(0)
    rows: Table[int, int]

    @command
    def add(self, amount: int) -> int:
        self.total.set(self.total.get() + amount)
        self.rows[len(self.rows)] = amount
        return self.total.get()

    @command
    def add_and_return(self, size: int) -> str:
        self.total.set(self.total.get() + 1)
        return "x" * size

    @command
    def echo(self, key: str, command: str = "", query: str = "", arguments: str = "", named: str = "") -> str:
        return key + command + query + arguments + named

    @query
    def current(self) -> int:
        return self.total.get()

    @query
    def joined(self, key: str, query: str, command: str, stale: str) -> str:
        return key + query + command + stale

    @query
    def share(self, parts: int) -> int:
        if parts < 0:
            raise Rejected("the number of parts is negative", code="negative")
        return self.total.get() // parts


def local_urls(count: int, path: str = "") -> list[str]:
    return [f"http://127.0.0.1:{port}{path}" for port in free_ports(count)]


def configured(home: Path, urls: list[str], number: int = 0, machine: Any = Tally, **options: Any) -> Member[Any]:
    defaults = {"name": f"m{number}", "url": urls[number], "join": urls, "token": TOKEN, "timeout": PATIENCE_SECONDS}
    return Member(machine, data_dir=home / f"m{number}", **{**defaults, "bootstrap": True, **options})


@contextlib.contextmanager
def started(home: Path, urls: list[str], **options: Any) -> Iterator[list[ThreadedMember[Tally]]]:
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(configured(home, urls, n, **options).in_thread()) for n in range(len(urls))]


@contextlib.contextmanager
def cluster(home: Path, count: int, **options: Any) -> Iterator[list[ThreadedMember[Tally]]]:
    """Yields the members of a new cluster once it has formed completely, with the leader first."""
    with started(home, local_urls(count), **options) as members:
        for member in members:
            member.ready(PATIENCE_SECONDS)
        until(lambda: all(_has_formed(member, count) for member in members))
        leader = next(peer.id for peer in members[-1].members if peer.leader)
        yield sorted(members, key=lambda member: member.id != leader)


def _has_formed(member: ThreadedMember[Any], count: int) -> bool:
    """Returns True if the member has committed the final configuration, and has applied the newest version."""

    def check(node: Node) -> bool:
        configuration = node.active_driver().core.committed_placed.configuration
        is_final = len(configuration.voters) == count and not configuration.outgoing
        return is_final and node.environment.cluster_version == node.machine.version and bool(node.leader)

    return member._inspect(check)


@contextlib.contextmanager
def paused(member: ThreadedMember[Any]) -> Iterator[None]:
    """Blocks the member's event loop. Its connections stay open, as they do when a process is suspended."""
    blocked, resume = threading.Event(), threading.Event()
    member._runner.running_node().loop.call_soon_threadsafe(lambda: (blocked.set(), resume.wait()))
    try:
        assert blocked.wait(PATIENCE_SECONDS)
        yield
    finally:
        resume.set()


until = partial(wait_until, seconds=PATIENCE_SECONDS)
