"""Runs one mutant, in a separate process that imports the mutated sources.

Only the checks in `caught_by` catch a mutant. If a scenario fails in another way, the next seed is tried.
"""

import json
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import asdict, dataclass

from tests.mutants import verdicts
from tests.mutants.catalog import ROOT, Mutant, applied

SCENARIOS = 200  # a bug that takes more is as good as not caught
COORDINATION_EVENTS = 12_000  # events of a scenario of clients that coordinate
EVENTS = 20_000  # of a scenario of the simulation; its own tier runs the same on the sources as they are

RunScenario = Callable[[int], tuple[str, str]]  # Takes a seed, and returns the failed check and its message.


@dataclass(frozen=True)
class Catch:
    by: str  # an oracle, or the test; "" if the bug survived
    message: str
    seed: int = -1  # of the scenario that caught it
    scenarios: int = 0  # that were run until then


def run_mutant(mutant: Mutant) -> Catch:
    """Raises DoesNotApply."""
    with applied(mutant) as environment:
        if mutant.test:
            shown = ["-q", "--tb=auto", "--color=no"]  # what `verdicts` reads
            plugins = ["-p", "tests.mutants.no_shrinking", "-p", "no:cacheprovider"]
            command = [sys.executable, "-m", "pytest", "-x", "--level=long", *shown, *plugins, mutant.test]
        else:
            command = [
                sys.executable,
                "-m",
                "tests.mutants.runner",
                mutant.harness,
                str(mutant.seed),
                *mutant.caught_by,
            ]
        done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    if mutant.test:
        return _of_test(mutant.test, done.returncode, done.stdout)
    if done.returncode:
        return Catch("", f"the run ended by {verdicts.CRASH}: {done.stderr[-300:]}")
    return Catch(**json.loads(done.stdout.splitlines()[-1]))


def _of_test(test: str, code: int, output: str) -> Catch:
    message = next((line for line in output.splitlines() if line.startswith("E  ")), output[-300:])
    verdict = verdicts.of_test(output) if code == 1 else verdicts.CRASH  # 1: tests ran, and one failed
    if code == 0 or verdict == verdicts.CRASH:
        return Catch("", f"{test} {'passes' if code == 0 else 'ends by ' + verdict}: {message}")
    return Catch(test if verdict == verdicts.ORACLE else verdict, message)


def run_seeds(run_scenario: RunScenario, caught_by: Collection[str], first: int, count: int = SCENARIOS) -> Catch:
    """Scenarios from this seed on, until one of these ends one."""
    others: Counter[str] = Counter()
    for number, seed in enumerate(range(first, first + count), 1):
        by, message = run_scenario(seed)
        if by in caught_by:
            return Catch(by, message[:300], seed, number)
        others[by or "nothing"] += 1
    return Catch("", f"{count} scenarios ended by {dict(others.most_common())}", scenarios=count)


def simulation(seed: int) -> tuple[str, str]:
    from tests.simulation.runs import run  # here, as a run needs one of the two, and each takes a second to import

    failure = run(seed, EVENTS).failure
    return (verdicts.of_scenario(failure) if failure else ""), failure


def coordination(seed: int) -> tuple[str, str]:
    from tests.simulation.scenarios.coordination import CoordinationScenario

    return _run_coordination(seed, CoordinationScenario)


def kubernetes(seed: int) -> tuple[str, str]:
    from tests.simulation.scenarios.kubernetes import KubernetesScenario

    return _run_coordination(seed, KubernetesScenario)


def _run_coordination(seed: int, kind: type) -> tuple[str, str]:
    from tests.simulation.scenario import run_scenario

    try:
        run_scenario(seed, COORDINATION_EVENTS, kind=kind)
    except Exception as error:
        failure = f"{type(error).__name__}: {error}"
        return verdicts.of_scenario(failure), failure
    return "", ""


def operator(seed: int) -> tuple[str, str]:
    from tests.operator import fuzzer

    fuzzer.quiet_logs()
    try:
        fuzzer.run_scenario(seed)
    except fuzzer.InvariantViolation as oracle:
        return oracle.name, str(oracle)
    except Exception as error:
        return verdicts.CRASH, repr(error)
    return "", ""


HARNESSES: dict[str, RunScenario] = {
    "simulation": simulation,
    "coordination": coordination,
    "kubernetes": kubernetes,
    "operator": operator,
}


def main() -> None:
    import oarlock
    import oarlock_operator

    harness, first, *caught_by = sys.argv[1:]
    for package in (oarlock, oarlock_operator):
        where = str(package.__file__)
        assert where.startswith(os.environ["OARLOCK_MUTATED"]), f"{where} is not the mutated copy"
    print(json.dumps(asdict(run_seeds(HARNESSES[harness], caught_by, int(first)))))


if __name__ == "__main__":
    main()
