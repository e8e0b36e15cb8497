"""Plants every bug, one at a time, and hunts it: python -m tests.mutants [NAME ...]  (`make mutants`).

The exit status is not 0 if one survived, or if the operator as it is fails in a story that caught one.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections import Counter
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor

from tests.mutants.catalog import ROOMS, Bug, bugs, bugs_of, edited
from tests.mutants.runner import Catch, caught, operator
from tests.mutants.verdicts import OWN_ASSERTION

EXHAUSTIVE = "tests/property/"
HUNTERS = ("the simulation", "the operator's stories", "exhaustive or random tests", "ordinary tests")


def hunter(bug: Bug) -> str:
    simulation, operators, exhaustive, ordinary = HUNTERS
    if not bug.test:
        return operators if bug.stories == "operator" else simulation
    return exhaustive if bug.test.startswith(EXHAUSTIVE) else ordinary


def unsound(seeds: Iterable[int]) -> list[str]:
    """What stops stories of the operator as it is. The simulation's tier tells those of the node as it is."""
    return [f"story {seed} of the operator as it is: {said}" for seed in seeds if (said := operator(seed)[1])]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME")
    names = parser.parse_args().names
    chosen = [bug for bug in bugs() if not names or bug.name in names]
    if unknown := set(names) - {bug.name for bug in chosen}:
        parser.error(f"no such bug: {', '.join(sorted(unknown))}")
    for bug in chosen:  # before an hour's hunt
        edited(bug)
    catches: list[tuple[Bug, Catch]] = []
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        for bug, catch in zip(chosen, pool.map(caught, chosen), strict=True):
            catches.append((bug, catch))
            where = f"seed {catch.seed}, story {catch.stories}" if catch.seed >= 0 else ""
            print(f"{bug.name:<62} {catch.by or 'SURVIVED':<20} {where}".rstrip(), flush=True)
            if not catch.by:
                print(f"    {catch.said}", flush=True)
    wrong = unsound(sorted({catch.seed for bug, catch in catches if catch.by and hunter(bug) == HUNTERS[1]}))
    print("".join(f"{line}\n" for line in wrong), end="")
    return summary(catches) or bool(wrong)


def summary(catches: list[tuple[Bug, Catch]]) -> int:
    chosen = [bug for bug, _ in catches]
    rooms = ", ".join(f"{sum(bug in bugs_of(room) for bug in chosen)} in {room}" for room in ROOMS)
    own = sum(catch.by == OWN_ASSERTION for _, catch in catches)
    counts = Counter(hunter(bug) for bug in chosen)
    survived = sum(not catch.by for _, catch in catches)
    print(f"{rooms}; stopped by the product's own assertions alone: {own}")
    print(f"hunted: {', '.join(f'{counts[name]} by {name}' for name in HUNTERS)}")
    print(f"mutants {len(chosen)}, caught {len(chosen) - survived}, survived {survived}")
    return 1 if survived else 0


if __name__ == "__main__":
    sys.exit(main())
