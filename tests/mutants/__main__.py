"""Applies each mutant, and runs its check: python -m tests.mutants [NAME ...]  (`make mutants`).

The exit status is not 0 if one survived, or if the operator as it is fails in a scenario that caught one.
"""

import argparse
import os
import sys
from collections import Counter
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor

from tests.mutants.catalog import GROUPS, Mutant, all_mutants, edited, mutants_of
from tests.mutants.runner import Catch, operator, run_mutant
from tests.mutants.verdicts import OWN_ASSERTION

EXHAUSTIVE = "tests/property/"
CHECK_KINDS = ("the simulation", "the operator's scenarios", "exhaustive or random tests", "ordinary tests")


def check_kind(mutant: Mutant) -> str:
    simulation, operators, exhaustive, ordinary = CHECK_KINDS
    if not mutant.test:
        return operators if mutant.harness == "operator" else simulation
    return exhaustive if mutant.test.startswith(EXHAUSTIVE) else ordinary


def baseline_failures(seeds: Iterable[int]) -> list[str]:
    """Returns the failures of the unchanged operator. The simulation tier covers the unchanged member."""
    return [f"scenario {seed} of the operator as it is: {message}" for seed in seeds if (message := operator(seed)[1])]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME")
    names = parser.parse_args().names
    chosen = [mutant for mutant in all_mutants() if not names or mutant.name in names]
    if unknown := set(names) - {mutant.name for mutant in chosen}:
        parser.error(f"no such mutant: {', '.join(sorted(unknown))}")
    for mutant in chosen:  # A stale edit must fail before the long run starts.
        edited(mutant)
    catches: list[tuple[Mutant, Catch]] = []
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        for mutant, catch in zip(chosen, pool.map(run_mutant, chosen), strict=True):
            catches.append((mutant, catch))
            where = f"seed {catch.seed}, scenario {catch.scenarios}" if catch.seed >= 0 else ""
            print(f"{mutant.name:<62} {catch.by or 'SURVIVED':<20} {where}".rstrip(), flush=True)
            if mutant.test or not catch.by:  # The message reveals a test that failed only because the host was busy.
                print(f"    {catch.message}", flush=True)
    wrong = baseline_failures(
        sorted({catch.seed for mutant, catch in catches if catch.by and check_kind(mutant) == CHECK_KINDS[1]})
    )
    print("".join(f"{line}\n" for line in wrong), end="")
    return summary(catches) or bool(wrong)


def summary(catches: list[tuple[Mutant, Catch]]) -> int:
    chosen = [mutant for mutant, _ in catches]
    groups = ", ".join(f"{sum(mutant in mutants_of(group) for mutant in chosen)} in {group}" for group in GROUPS)
    own = sum(catch.by == OWN_ASSERTION for _, catch in catches)
    counts = Counter(check_kind(mutant) for mutant in chosen)
    survived = sum(not catch.by for _, catch in catches)
    print(f"{groups}; stopped by the product's own assertions alone: {own}")
    print(f"checked: {', '.join(f'{counts[name]} by {name}' for name in CHECK_KINDS)}")
    print(f"mutants {len(chosen)}, caught {len(chosen) - survived}, survived {survived}")
    return 1 if survived else 0


if __name__ == "__main__":
    sys.exit(main())
