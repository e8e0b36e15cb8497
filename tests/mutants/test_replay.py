"""Some of the planted bugs, hunted again: those near what has changed, and a share of the others (`choice`)."""

from __future__ import annotations

import pytest
from tests.mutants.catalog import Bug, bugs
from tests.mutants.runner import caught, operator
from tests.mutants.selection import chosen, history
from tools.ci import host_capabilities


@pytest.mark.timeout(1200)  # one that survives is told 200 stories
@pytest.mark.parametrize("bug", chosen(bugs(), *history()), ids=lambda bug: bug.name)
def test_mutant_is_caught_by_its_expected_check(bug: Bug) -> None:
    """By what it names, and not by an error of another kind."""
    if bug.test.startswith("tests/apiserver/"):
        try:
            host_capabilities.go()
        except host_capabilities.CannotRun as why:
            pytest.skip(str(why))
    catch = caught(bug)
    assert catch.by, catch.said
    if bug.stories == "operator" and not bug.test:  # of the node as it is the simulation's tier tells the same stories
        assert operator(catch.seed) == ("", "")
