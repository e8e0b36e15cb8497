"""Enumerates the states in which a crash at any file operation can leave a simulated disk.

* A power loss keeps or drops each unsynced sector and directory change separately (fake_filesystem.py). Up to `most`
  combinations are enumerated for each crash point. If there are more, another `most` are sampled from a seed.
* A crash of only the process loses nothing, but a later power loss can still drop its unsynced data. See rule 4
  (rewrite after recovery).
* A power loss is skipped if it repeats the files and the durability guarantee of an earlier result.
"""

import copy
import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from tests.support.disk.fake_filesystem import Crash, SimulatedFiles, _Directory, _Node, crash_at, healthy

type Fingerprint = "tuple[tuple[str, Fingerprint | bytes], ...]"

TEARS = (0.0, 0.4, 1.0)  # the fractions of an interrupted write that reach the file


@dataclass(frozen=True)
class CrashState[Promised]:
    """A disk after a crash. `promised` describes the data that had been reported as durable by then."""

    disk: SimulatedFiles
    promised: Promised
    operation: int  # the number of the operation that the crash interrupted
    subset: int  # the number of the power-loss outcome, or 0 if only the process crashed


class _Script:
    """Replaces the disk's random generator to decide which changes survive.

    It follows `script`, then calls `otherwise`, and records all decisions in `taken`.
    """

    def __init__(self, script: list[bool], otherwise: Callable[[], bool]) -> None:
        self._script = script
        self._otherwise = otherwise
        self.taken: list[bool] = []

    def random(self) -> float:
        at = len(self.taken)
        survives = self._script[at] if at < len(self._script) else self._otherwise()
        self.taken.append(survives)
        return 0.0 if survives else 1.0


class _Tear:
    """Replaces the disk's random generator to decide how much of an interrupted write happens."""

    def __init__(self, share: float) -> None:
        self._share = share
        self.asked = False

    def randrange(self, stop: int) -> int:
        self.asked = True
        return int(self._share * (stop - 1))


def fingerprint(disk: SimulatedFiles) -> Fingerprint:
    """Returns the names and contents of all files as a hashable value."""

    def of(node: _Node) -> Fingerprint | bytes:
        if isinstance(node, _Directory):
            return tuple((name, of(child)) for name, child in sorted(node.live.items()))
        return bytes(node.live)

    found = of(disk._root)
    assert isinstance(found, tuple)
    return found


def survivors(disk: SimulatedFiles, most: int, seed: int) -> Iterator[SimulatedFiles]:
    """Yields a copy of `disk` for each outcome of a power loss, and samples the outcomes beyond `most`."""

    disk.operations.clear()

    def lost(script: list[bool], otherwise: Callable[[], bool]) -> tuple[SimulatedFiles, list[bool]]:
        twin = copy.deepcopy(disk)
        twin.rng = decisions = _Script(script, otherwise)  # type: ignore[assignment]
        twin.power_loss(0.5)
        return twin, decisions.taken

    script: list[bool] = []
    for _ in range(most):
        twin, taken = lost(script, lambda: False)
        yield twin
        while taken and taken[-1]:
            taken.pop()
        if not taken:
            return
        script = [*taken[:-1], True]
    yield lost([], lambda: True)[0]
    rng = random.Random(seed)
    for _ in range(most):
        chance = rng.choice((0.1, 0.5, 0.9))
        yield lost([], lambda chance=chance: rng.random() < chance)[0]  # type: ignore[misc]


def every_crash[Promised](
    begin: Callable[[], SimulatedFiles],
    run: Callable[[SimulatedFiles, Callable[[Promised], None]], None],
    nothing: Promised,
    most: int = 1024,
) -> Iterator[CrashState[Promised]]:
    """Crashes `run(disk, promise)` at each modifying operation and after its end, and yields the resulting states.

    `begin` creates the disk for each run. Whenever more data has become durable, `run` calls `promise` with everything
    that must now survive. `nothing` is the guarantee before the first such call.
    """
    found: dict[Fingerprint, Promised] = {}
    at, finished = 0, False
    while not finished:
        for share in TEARS:
            disk = begin()
            tear = disk.rng = _Tear(share)  # type: ignore[assignment]
            disk.fail = crash_at(at)
            held = nothing

            def promise(more: Promised) -> None:
                nonlocal held
                held = more

            try:
                run(disk, promise)
                finished = True
            except Crash:
                pass
            disk.fail, disk.rng = healthy, _Script([], lambda: False)  # type: ignore[assignment]
            disk.kill()
            yield CrashState(copy.deepcopy(disk), held, at, 0)
            for count, left in enumerate(survivors(disk, most, at), 1):
                key = fingerprint(left)
                if key not in found or found[key] != held:
                    found[key] = held
                    yield CrashState(left, held, at, count)
            if not tear.asked:
                break
        at += 1
