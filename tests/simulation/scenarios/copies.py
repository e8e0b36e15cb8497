"""Simulation runs in which somebody copies the members' directories and starts the copies (rule 38).

The original suffers the usual faults and is checked by the usual oracles. The copies share its network and its token.
"""

import copy
import shutil
from collections.abc import Collection
from pathlib import Path

from msgspec.structs import replace
from tests.simulation.checks.oracles import violated
from tests.simulation.infrastructure.disk import Disk
from tests.simulation.infrastructure.process import Process
from tests.simulation.infrastructure.scheduler import Loop
from tests.simulation.scenario import Scenario

from oarlock.storage.filesystem import replace_file
from oarlock.storage.identity import Identity, decode_identity, encode_identity

ORIGINAL, STAGING = "prod", "staging"
MAX_COPIES = 4  # that run at the same time


def copy_of(original: Process, name: str, scope: str) -> Process:
    """Returns a process, not yet started, on a crash-consistent snapshot of the original's directory."""
    made = Process(original.world, original.network, name, original.disk.root.parent)
    made.member_name, made.scope, made.newer = original.member_name, scope, original.newer
    source, target = original.disk, made.disk
    for parent in reversed(target.root.parents[:-1]):
        target.mkdir(parent)
        target.sync_directory(parent.parent)
    home = target._directory(target.root.parent)
    home.live[name] = home.durable[name] = copy.deepcopy(source._directory(source.root))
    shutil.copytree(source.root, target.root, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*-lock"))
    target.state.inherit(source.state)
    target.power_loss()
    return made


def identity_on(disk: Disk) -> Identity | None:
    path = disk.root / "identity"
    return decode_identity(disk.contents(path)) if disk.exists(path) else None


def amend_identity(disk: Disk, **changes: object) -> None:
    """Changes the identity of a member that is down. With `scope=None`, it is as a release would have written it."""
    identity = identity_on(disk)
    assert identity is not None
    replace_file(disk, disk.root / "identity", encode_identity(replace(identity, **changes)))


class Copies(Scenario):
    def __init__(self, seed: int, root: Path, without: Collection[str] = ()) -> None:
        super().__init__(seed, root, without)
        self.copies: list[Process] = []
        self.bound: set[str] = set()  # the names of the copies whose directory records the original's scope
        for process in self.processes:
            process.scope = ORIGINAL
        self.control_loop.after(1.0, self._copy_periodically)

    def close(self) -> None:
        super().close()
        for process in self.copies:
            if process.up:
                process.kill()

    def _copy_periodically(self) -> None:
        """Copies keep running after the faults have healed, so the original has to converge beside them."""
        rng = self.world.rng
        original = rng.choice(self.processes)
        if self.healing:
            return
        if original.node is not None and original.node.cluster_id is not None:
            running = [process for process in self.copies if process.up]
            if len(running) >= MAX_COPIES:
                running[0].kill()
            self._start_copy(original, rng.choice(("bound", "bound, no scope", "released", "unchecked")))
        self.control_loop.after(rng.expovariate(1 / 1.5), self._copy_periodically)

    def _start_copy(self, original: Process, kind: str) -> None:
        """An unchecked copy believes that it is at home and dials the original, as an older release would."""
        made = copy_of(original, f"copy{len(self.copies)}", "" if kind == "bound, no scope" else STAGING)
        if kind.startswith("bound"):
            self.bound.add(made.name)
        else:
            amend_identity(made.disk, scope=None if kind == "released" else STAGING)
        self.copies.append(made)
        self.faults.record_fault(f"a directory copied: {kind}")
        made.start()

    def _observe(self, loop: Loop) -> None:
        process = self.network.processes.get(loop.name)
        if process is None or process.node is None:
            return
        if process in self.processes:
            super()._observe(loop)
            check_no_copy_is_connected(process)
            if process.node.transport.duplicates.recent:
                self.world.reach("copies: a duplicate was reported")
        elif process.node.participation.copied_from is not None or process.name in self.bound:
            self.world.reach("copies: a copy was held")
            if process.node.driver is not None or any(one.opener == process.name for one in self.network.connections):
                raise violated(
                    "copy", f"{process.name} runs on a copied directory, but has started Raft or dialed a peer"
                )


def check_no_copy_is_connected(original: Process) -> None:
    assert original.node is not None
    for peer in original.node.transport._peers.values():
        processes = [peer.process, *(link.process for link in peer.links.values())]
        if any(process is not None and "//copy" in process[0] for process in processes):
            raise violated("copy", f"{original.name} has accepted a copy of {peer.node_id}")
