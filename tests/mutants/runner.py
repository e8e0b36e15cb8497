"""Hunts one bug, in a process of its own that imports the sources with it.

Rule of this module: only what the bug names in `caught_by` catches it. If anything else ends a story, the hunt goes on.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import asdict, dataclass

from tests.mutants import verdicts
from tests.mutants.catalog import ROOT, Bug, planted

STORIES = 200  # a bug that takes more is as good as not caught
COORDINATED = 12_000  # events of a story of clients that coordinate
EVENTS = 20_000  # of a story of the simulation; its own tier tells the same to the sources as they are

Tell = Callable[[int], tuple[str, str]]  # the story of a seed: what ended it before its time, and what that says


@dataclass(frozen=True)
class Catch:
    by: str  # an oracle, or the test; "" if the bug survived
    said: str
    seed: int = -1  # of the story that caught it
    stories: int = 0  # that were told until then


def caught(bug: Bug) -> Catch:
    """Raises DoesNotApply."""
    with planted(bug) as environment:
        if bug.test:
            shown = ["-q", "--tb=auto", "--color=no"]  # what `verdicts` reads
            plugins = ["-p", "tests.mutants.no_shrinking", "-p", "no:cacheprovider"]
            command = [sys.executable, "-m", "pytest", "-x", *shown, *plugins, bug.test]
        else:
            command = [sys.executable, "-m", "tests.mutants.runner", bug.stories, str(bug.seed), *bug.caught_by]
        done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    if bug.test:
        return _of_test(bug.test, done.returncode, done.stdout)
    if done.returncode:
        return Catch("", f"the hunt ended by {verdicts.CRASH}: {done.stderr[-300:]}")
    return Catch(**json.loads(done.stdout.splitlines()[-1]))


def _of_test(test: str, code: int, output: str) -> Catch:
    said = next((line for line in output.splitlines() if line.startswith("E  ")), output[-300:])
    verdict = verdicts.of_test(output) if code == 1 else verdicts.CRASH  # 1: tests ran, and one failed
    if code == 0 or verdict == verdicts.CRASH:
        return Catch("", f"{test} {'passes' if code == 0 else 'ends by ' + verdict}: {said}")
    return Catch(test if verdict == verdicts.ORACLE else verdict, said)


def hunt(tell: Tell, caught_by: Collection[str], first: int, count: int = STORIES) -> Catch:
    """Stories from this seed on, until one of these ends one."""
    others: Counter[str] = Counter()
    for number, seed in enumerate(range(first, first + count), 1):
        by, said = tell(seed)
        if by in caught_by:
            return Catch(by, said[:300], seed, number)
        others[by or "nothing"] += 1
    return Catch("", f"{count} stories ended by {dict(others.most_common())}", stories=count)


def simulation(seed: int) -> tuple[str, str]:
    from tests.simulation.runs import run  # here, as a hunt needs one of the two, and each takes a second to import

    failure = run(seed, EVENTS).failure
    return (verdicts.of_story(failure) if failure else ""), failure


def coordination(seed: int) -> tuple[str, str]:
    from tests.simulation.scenario import tell
    from tests.simulation.scenarios.coordination import CoordinationStory

    try:
        tell(seed, COORDINATED, kind=CoordinationStory)
    except Exception as error:
        failure = f"{type(error).__name__}: {error}"
        return verdicts.of_story(failure), failure
    return "", ""


def operator(seed: int) -> tuple[str, str]:
    from tests.operator import fuzzer

    fuzzer.quiet_logs()
    try:
        fuzzer.tell(seed)
    except fuzzer.Oracle as oracle:
        return oracle.name, str(oracle)
    except Exception as error:
        return verdicts.CRASH, repr(error)
    return "", ""


TELLERS: dict[str, Tell] = {"simulation": simulation, "coordination": coordination, "operator": operator}


def main() -> None:
    import oarlock
    import oarlock_operator

    whose, first, *caught_by = sys.argv[1:]
    for package in (oarlock, oarlock_operator):
        where = str(package.__file__)
        assert where.startswith(os.environ["OARLOCK_PLANTED"]), f"{where} is not the planted one"
    print(json.dumps(asdict(hunt(TELLERS[whose], caught_by, int(first)))))


if __name__ == "__main__":
    main()
