"""Damages the states of simulated members, and observes their repair."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from tests.simulation.infrastructure.process import Process
from tests.simulation.scripted import Call, ScriptedCluster, running_cluster

from oarlock import Machine, Table, command, query
from oarlock.kv.encoding import escape
from oarlock.machine.integrity.verify import Verdict
from oarlock.runtime.driver import Driver
from oarlock.runtime.settings import RetainSnapshots

VALUE = b"balance=1000"
KEY = escape(b"account")


@contextmanager
def started(size: int = 3, *, snapshots: bool = False, **settings: Any) -> Iterator[ScriptedCluster]:
    """Yields a cluster whose logs no longer contain the key `account`."""
    policy = RetainSnapshots.ALWAYS if snapshots else RetainSnapshots.NEVER
    with running_cluster(1, size, retain_snapshots=policy, temporary_snapshot_seconds=2.0, **settings) as cluster:
        put(cluster, "account", VALUE)
        for number in range(20):
            put(cluster, f"filler{number}", b"v" * 3000)
        cluster.until(lambda: all(driver(m).data.log_tail.first_index > 1 for m in cluster.members))
        cluster.until(
            lambda: all(bool(driver(m).data.snapshots.inventory.metas) == snapshots for m in cluster.members), 90
        )
        cluster.sleep(6)
        yield cluster


def driver(member: Process) -> Driver:
    assert member.node is not None
    assert member.node.driver is not None
    return member.node.driver


def put(cluster: ScriptedCluster, key: str, value: bytes = b"value") -> None:
    assert cluster.call(cluster.leader, "PUT", f"/v1/kv/{key}", value).status in (200, 201)


def get(cluster: ScriptedCluster, member: Process, key: str = "account") -> Call:
    return cluster.call(member, "GET", f"/v1/kv/{key}")


def flip_in(path: Path, content: bytes) -> None:
    """Flips a bit in every occurrence of `content`, because free pages can hold old copies."""
    data = path.read_bytes()
    assert content in data
    with path.open("r+b") as file:
        file.write(data.replace(content, content[:2] + bytes([content[2] ^ 8]) + content[3:]))


def flip(member: Process, content: bytes = VALUE) -> Path:
    driver(member).environment.flush()
    flip_in(path := driver(member).environment.path, content)
    return path


def is_rejected(call: Call) -> bool:
    return call.status == 503 and (call.json["code"], call.json["outcome"]) == ("state_damaged", "not_applied")


def condition(member: Process) -> str:
    return member.node.status().storage.integrity if member.node is not None else ""


def logged(cluster: ScriptedCluster, event: str) -> int:
    return cluster.world.reached[f"log: {event}"]


def restart(cluster: ScriptedCluster, member: Process) -> None:
    member.start()
    cluster.until(lambda: member.state is not None)


def assert_repaired(cluster: ScriptedCluster, member: Process, damaged: Path, value: bytes = VALUE) -> None:
    cluster.until(lambda: not damaged.exists() and condition(member) == "intact" and member.node.ready, 60)
    assert get(cluster, member).response.body == value
    put(cluster, "afterward")
    cluster.until(lambda: len({m.state.state_hash for m in cluster.members if m.state}) == 1)


def hold_repairs(member: Process) -> list[bool]:
    """Delays the member's verifications until the returned list is emptied."""
    held, host = [True], driver(member).context.host

    async def verify(*arguments: Any) -> Verdict:
        while held:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        return await host.verify(*arguments)

    driver(member).context.host = replace(host, verify=verify)
    return held


class Notes(Machine):
    notes: Table[str, str]

    @command
    def append(self, text: str) -> None:
        self.notes["note"] = self.notes.get("note", "") + text

    @query
    def note(self) -> str:
        return self.notes["note"]
