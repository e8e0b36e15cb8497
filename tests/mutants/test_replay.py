"""Runs the mutants near changed code, and a share of the others (`selection.py`)."""

from __future__ import annotations

import pytest
from tests.mutants.catalog import Mutant, all_mutants
from tests.mutants.runner import operator, run_mutant
from tests.mutants.selection import chosen, history
from tools.ci import host_capabilities


@pytest.mark.timeout(1200)  # A surviving mutant runs 200 scenarios
@pytest.mark.parametrize("mutant", chosen(all_mutants(), *history()), ids=lambda mutant: mutant.name)
def test_mutant_is_caught_by_its_expected_check(mutant: Mutant) -> None:
    """By what it names, and not by an error of another kind."""
    if mutant.test.startswith("tests/apiserver/"):
        try:
            host_capabilities.go()
        except host_capabilities.CannotRun as why:
            pytest.skip(str(why))
    catch = run_mutant(mutant)
    assert catch.by, catch.message
    if mutant.harness == "operator" and not mutant.test:  # The simulation tier covers the unchanged member.
        assert operator(catch.seed) == ("", "")
