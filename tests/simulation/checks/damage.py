"""Flips bits in stored records, and checks safety rule 51 (damage never spreads).

The clients' checkers detect damage in a response. This module checks the published snapshots, which are all that a peer
or a backup can receive. It recognizes a damaged record by its bytes, independently of the member's checksums.

Bits flip only in keys and records. A flip in LMDB's page structure could crash the process that runs the simulation.
"""

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import lmdb
from tests.simulation.checks.oracles import violated
from tests.simulation.infrastructure.process import Process
from tests.simulation.infrastructure.scheduler import World

from oarlock.machine import Trees
from oarlock.machine.checksums import SPLIT, WHOLE
from oarlock.machine.environment import Environment
from oarlock.machine.fence import NO_FENCE
from oarlock.machine.integrity.verify import Check, run_check
from oarlock.machine.tree_handles import with_own_trees

LOSSES = {  # Each log event reports lost data if its reason matches the pattern.
    "state_damaged": "",
    "checkpoint_not_used": "^(?!the replay of calls)",
    "member_disabled": "the log (lacks entry|starts after)",
}
FOUND = "a member found its state damaged"  # It then ends its watches as compacted.


class Record(NamedTuple):
    tree: str
    key: bytes
    data: bytes


def records_in(trees: Trees) -> list[Record]:
    return [Record(name, *item) for name, tree in trees.named.items() for item in trees.txn.cursor(tree)]


def records_of(state: Environment) -> list[Record]:
    with state.reader() as trees:
        return records_in(with_own_trees(trees))


class Damage:
    def __init__(self, world: World, processes: Sequence[Process]) -> None:
        self._world, self._processes = world, {process.name: process for process in processes}
        self.records: set[Record] = set()  # as they are after the flip
        self._checked: set[str] = set()  # the digests of snapshots

    def flip(self, process: Process) -> bool:
        """Flips a bit of a random record, also in the pages of the checkpoint. The state must be flushed."""
        rng, state = self._world.rng, process.state
        assert state is not None
        if state.fence != NO_FENCE:  # Its records cannot be listed.
            return False
        records = [record for record in records_of(state) if record.data[:3] in (WHOLE, SPLIT)]
        if not records:
            return False
        tree = rng.choice(sorted({record.tree for record in records}))
        _, key, data = rng.choice([record for record in records if record.tree == tree])
        content = state.path.read_bytes()
        # LMDB pads a key to an even length, and stores a large record apart from its key.
        inline = list(re.finditer(re.escape(key) + b"." * (len(key) % 2) + re.escape(data), content, re.DOTALL))
        in_key = rng.random() < 0.3 and bool(inline)
        flipped = bytearray(key if in_key else data)
        offset, bit = rng.randrange(len(flipped)), rng.randrange(8)
        flipped[offset] ^= 1 << bit
        for found in inline if in_key else re.finditer(re.escape(data), content):
            process.disk.flip(state.path, found.start() + offset, bit)
        self.records.add(Record(tree, bytes(flipped), data) if in_key else Record(tree, key, bytes(flipped)))
        assert self.remains_in(process)
        return True

    def remains_in(self, process: Process) -> bool:
        assert process.node is not None
        driver = process.node.driver  # A removed member is not active, but may still apply entries.
        assert driver is not None
        return bool(
            driver.state.integrity.damaged or (self.records and self.records & set(records_of(driver.environment)))
        )

    def on_log(self, name: str, event: Mapping[str, Any]) -> None:
        """A member must not lose data unless a fault has damaged it. Its repair would otherwise hide the loss."""
        if event["event"] == "state_damaged":
            self._world.reach(FOUND)
        process, pattern = self._processes.get(name), LOSSES.get(event["event"])
        if process is None or pattern is None or process.disk.has_flips or not re.search(pattern, event["why"]):
            return
        if not any(node_id.startswith(f"{name}-") for node_id in self._world.ever_diverged):
            self._world.violation = violated("false damage", f"{name} has an intact disk, but reports: {event['why']}")

    def check_new_snapshots(self, process: Process) -> None:
        if process.node is None or process.node.driver is None:
            return
        inventory = process.node.driver.data.snapshots.inventory
        for meta in inventory.metas:
            if meta.digest not in self._checked:
                self._checked.add(meta.digest)
                if self.records:
                    self.check_snapshot(inventory.store.path(meta))

    def check_snapshot(self, path: Path) -> None:
        with lmdb.open(str(path), subdir=False, readonly=True, lock=False, max_dbs=32, lib_version=1) as env:
            named = {tree: env.open_db(tree.encode(), create=False) for tree, _, _ in self.records}
            with env.begin() as txn:
                spread = self.records.intersection(records_in(Trees(txn, named)))
        if spread:
            raise violated("damage", f"the snapshot {path} contains a damaged record of {min(spread).tree}")
        self._world.reach("storage: a snapshot was free of the damage")

    def check_state(self, process: Process) -> None:
        """Verifies the pages, the free list and the records at the end of a run."""
        state, path = process.state, process.disk.root.with_name("verified.mdb")
        assert state is not None
        state.flush()
        path.write_bytes(state.path.read_bytes())  # LMDB cannot open a file twice.
        verdict = run_check(Check(os.fsencode(path), meta_pages=b""), state.machine)
        if verdict.kind != "intact":
            raise violated("damage", f"the state of {process.name} is {verdict.kind}: {verdict.why}")
