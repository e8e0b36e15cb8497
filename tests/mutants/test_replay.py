"""Runs a few mutants, to show that each harness still detects bugs. `make mutants` runs all of them."""

import pytest
from tests.mutants.catalog import all_mutants
from tests.mutants.runner import operator, run_mutant

MUTANTS = {mutant.name: mutant for mutant in all_mutants()}
NAMES = (
    "a configuration is in force only for the old half",
    "a list shows several revisions",
    "a delete ignores its condition",
    "each write of a transaction is a revision",
    "a list pins a later revision",
    "a member is removed before it has drained",
    "a failed sync is tried again",
)


@pytest.mark.timeout(1200)  # A surviving mutant runs 200 scenarios
@pytest.mark.parametrize("name", NAMES)
def test_mutant_is_caught_by_its_expected_check(name: str) -> None:
    """By what it names, and not by an error of another kind."""
    mutant = MUTANTS[name]
    catch = run_mutant(mutant)
    assert catch.by, catch.message
    if mutant.harness == "operator" and not mutant.test:  # The simulation tier covers the unchanged member.
        assert operator(catch.seed) == ("", "")
