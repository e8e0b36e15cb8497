"""Runs in which a cluster is upgraded while its clients propose range transactions.

The members start with the cluster version of the previous release, and are upgraded one by one under faults. The
coordination clients and their oracles run as well.

Two more oracles compare with the ledger:
* [range result]: a client receives the result that its command has in the log, and no command is in the log twice.
* [range read]: a pinned read in the middle of a transaction sees exactly the transaction's earlier changes.
"""

import asyncio
from collections.abc import Collection
from pathlib import Path
from typing import Any

from tests.simulation.checks.ledger import Ledger
from tests.simulation.checks.oracles import violated
from tests.simulation.infrastructure.process import ForgetfulKv, Process
from tests.simulation.scenarios.coordination import TIMEOUT_SECONDS, CoordinationScenario, Coordinators
from tests.support.models.kv_model import in_range
from tests.support.models.range_commands import RangeCommands

from oarlock.cluster.versions import LATEST_VERSION, OLDEST_SERVED_VERSION
from oarlock.kv import Compacted, KeyValue, range_page
from oarlock.kv.commands import Begin, GrantLease, Operation, decode_operation, encode
from oarlock.machine import Result, Status
from oarlock.runtime.clients.pins import PinEnded
from oarlock.runtime.errors import RequestError
from oarlock.runtime.node import Node

KEYS = tuple(b"r/%d" % number for number in range(6))
BOUNDS = (*KEYS, b"r0")  # No range reaches the keys of the coordination clients.
LEASES = (1, 2**64 - 1)
PROPOSERS = 3


class ReleasedKv(ForgetfulKv):
    version = OLDEST_SERVED_VERSION


def check_result(ledger: Ledger, mark: bytes, result: Result) -> None:
    occurrences = ledger.occurrences.get(mark, [])
    if [(occurrence.status, occurrence.revision, occurrence.body) for occurrence in occurrences] != [
        (result.status, result.revision, result.body)
    ]:
        raise violated("range result", f"{mark!r} returned {result}, but the log has {occurrences}")
    ledger.acknowledged = max(ledger.acknowledged, occurrences[0].index)


def check_read(ledger: Ledger, bounds: tuple[bytes, bytes], revision: int, changes: int, items: list[KeyValue]) -> None:
    state = dict(ledger.listed(b"", revision - 1)) | dict(ledger.changes[revision][:changes])
    wanted = [item for key, item in sorted(state.items()) if item is not None and in_range(key, *bounds)]
    if items != wanted:
        raise violated("range read", f"{bounds} after {changes} changes of {revision} is {items}, not {wanted}")


class RangeClients(Coordinators):
    """With `waits_for_begin`, nothing is written before Begin, as in a new cluster that has only etcd's clients."""

    def __init__(self, scenario: RangeScenario, count: int) -> None:
        super().__init__(scenario, count)
        self.waits_for_begin = self.world.seed % 3 == 0
        self.draw = RangeCommands(self.world.rng, KEYS, BOUNDS, LEASES)
        for _ in range(PROPOSERS):
            self.loop.after(self.world.rng.uniform(0, 0.3), self._propose)

    @property
    def _is_waiting(self) -> bool:
        return self.waits_for_begin and not self.ledger.revision

    def ask(self, request: Any, on_response: Any, home: Process | None) -> None:
        if self._is_waiting:
            self.loop.after(0.5, on_response, None)
        else:
            super().ask(request, on_response, home)

    def _propose(self) -> None:
        if self.stopped:
            return
        rng = self.world.rng
        process = rng.choice(self.processes)
        if process.up and process.node is not None:
            process.loop.create_task(self._transact(process.node, encode(self._command())))
        self.loop.after(rng.uniform(0.02, 0.6), self._propose)

    def _command(self) -> Operation:
        rng = self.world.rng
        if self._is_waiting or rng.random() < 0.05:
            return Begin()
        if rng.random() < 0.15:
            return GrantLease(rng.choice(LEASES), 2000)
        return self.draw.txn(self.ledger.revision)

    async def _transact(self, node: Node, payload: bytes) -> None:
        """Runs on the member's event loop, like a request handler."""
        mark = b"range-%d" % next(self.numbers)
        try:
            result = await node.propose(payload, fingerprint=mark)
        except RequestError:
            return
        await asyncio.sleep(0.001)  # The ledger learns of a commit after the event in which it happened.
        try:
            check_result(self.ledger, mark, result)
            kind = type(decode_operation(payload)).__name__
            self.world.reach(f"ranges: {kind}, {Status(result.status).name}")
            if result.revision == 1 and 1 not in self.ledger.changes:
                self.world.reach("ranges: revision 1 has no change")
            if kind == "RangeTxn" and result.revision in self.ledger.changes:
                await self._read(node, result.revision)
        except AssertionError as violation:
            self.world.violation = violation

    async def _read(self, node: Node, revision: int) -> None:
        rng = self.world.rng
        bounds, changes = self.draw.range(), rng.randint(0, len(self.ledger.changes[revision]))
        items: list[KeyValue] = []
        after, deadline = b"", node.loop.time() + TIMEOUT_SECONDS
        try:
            with node.pins.hold(revision - 1) as pin:
                while node.revision < revision:
                    if node.loop.time() > deadline:
                        return
                    await asyncio.sleep(0.1)
                while True:
                    with pin.reader() as trees:
                        page = range_page(trees, *bounds, after, 1, revision=revision, changes=changes)
                    items += page.items
                    if not page.more:
                        break
                    after = page.after
                    await asyncio.sleep(rng.choice((0.01, 5.0)))
        except RequestError as error:
            if isinstance(error, PinEnded):
                self.world.reach(
                    "ranges: a snapshot ended a pin" if "snapshot" in error.message else "ranges: a pin expired"
                )
            return
        except Compacted:
            if after:
                raise violated("range read", f"revision {revision - 1} was swept although it was pinned") from None
            return
        check_read(self.ledger, bounds, revision, changes, items)
        if 0 < changes < len(self.ledger.changes[revision]):
            self.world.reach("ranges: read in the middle of a revision")
        if after and self.ledger.floor >= revision:
            self.world.reach("ranges: read a compacted revision")


class RangeScenario(CoordinationScenario):
    clients: RangeClients

    def __init__(self, seed: int, root: Path, without: Collection[str] = ()) -> None:
        super().__init__(seed, root, without)
        for process in self.processes:
            process.machine = lambda one: (ForgetfulKv if one.newer else ReleasedKv)(one.no_space_to_apply)
        self.control_loop.after(self.world.rng.uniform(1.0, 3.0), self._upgrade_next)

    def _clients(self, count: int, keys: int) -> Any:
        return RangeClients(self, count)

    def _upgrade_next(self) -> None:
        older = [process for process in self.processes if not process.newer]
        if not older:
            return
        if older[0].up:
            older[0].newer = True
            older[0].kill()
            older[0].start()
        self.control_loop.after(self.world.rng.uniform(0.1, 1.5), self._upgrade_next)

    def is_healthy(self) -> bool:
        return super().is_healthy() and self.oracles.ledger.model.cluster_version == LATEST_VERSION
