"""What counts as a catch: the verdict of an oracle, and of one that the bug names."""

import pytest
from tests.mutants.runner import run_seeds
from tests.mutants.verdicts import CRASH, GAVE_UP, ORACLE, OWN_ASSERTION, of_scenario, of_test


def test_search_continues_until_an_expected_oracle_fails_a_run() -> None:
    outcomes = {3: (CRASH, "boom"), 4: ("vote", "two votes"), 6: ("read", "stale")}
    catch = run_seeds(lambda seed: outcomes.get(seed, ("", "")), ["read", "lost"], 2)
    assert (catch.by, catch.message, catch.seed, catch.scenarios) == ("read", "stale", 6, 5)


def test_mutant_that_no_expected_oracle_catches_survives() -> None:
    catch = run_seeds(lambda seed: ("vote", "two votes") if seed % 4 == 0 else ("", ""), ["read"], 0, 8)
    assert (catch.by, catch.scenarios) == ("", 8)
    assert "'vote': 2" in catch.message


@pytest.mark.parametrize(
    ("failure", "verdict"),
    [
        ("Violated: [state hash] m0 and m1 differ", "state hash"),
        ("Violated: [uncaught] m0: AssertionError('x')", CRASH),
        ("Violated: [uncaught] m0: TypeError('x')", CRASH),
        ("KeyError: 3", CRASH),
        ("Violated: [search] found no linearization for b'key-1' (search result: no):\nOperation(...)", "search"),
        ("Violated: [search] found no linearization for b'key-1' (search result: unknown):\nOperation(...)", GAVE_UP),
    ],
)
def test_crash_of_a_simulation_run_does_not_count_as_a_catch(failure: str, verdict: str) -> None:
    assert of_scenario(failure) == verdict


def failed(*locations: str) -> str:
    """What pytest prints of a test that ended at the last of these places."""
    shown = "\n\n_ _ _ _ _ _\n\n".join(f">       do()\nE       Kind: why\n\n{location}" for location in locations)
    return (
        f"F\n=== FAILURES ===\n___ test_it ___\n\n{shown}\n=== short test summary info ===\nFAILED tests/unit/a.py::b\n"
    )


CORE = "../../tmp/oarlock-mutant-x/node/oarlock/raft/core.py:12"
CHECKS = "tests/support/raft/invariants.py:34"
HERE = "tests/unit/test_it.py:7"
GROUP = """F
=== FAILURES ===
  + Exception Group Traceback (most recent call last):
  |   File "/src/tests/property/test_it.py", line 9, in test_it
  |     def test_it(run: list[tuple]) -> None:
  |                    ^^^
  | ExceptionGroup: Hypothesis found 2 distinct failures. (2 sub-exceptions)
  +-+---------------- 1 ----------------
    | Traceback (most recent call last):
    |   File "/src/tests/property/test_it.py", line 10, in test_it
    |     do()
    |   File "FILE", line 11, in do
    |     raise x
    | KIND: why
    | Falsifying example: test_it(
    |     run=[],
    | )
    +---------------- 2 ----------------
    | Traceback (most recent call last):
    |   File "/src/tests/property/test_it.py", line 12, in test_it
    |     nme
    |     ^^^
    | NameError: name 'nme' is not defined
    +------------------------------------
"""


@pytest.mark.parametrize(
    ("output", "verdict"),
    [
        (failed(f"{HERE}: AssertionError"), ORACLE),
        (failed(f"{HERE}: Failed"), ORACLE),  # it did not raise
        (failed(f"{HERE}: KeyError"), ORACLE),
        (failed(f"{HERE}: ", f"{CORE}: Corrupt"), ORACLE),  # of a log that is sound
        (failed(f"{HERE}: ", f"{CHECKS}: in check_basic", f"{CHECKS}: InvariantViolated"), ORACLE),
        (failed(f"{HERE}: ", f"{CORE}: InvariantViolated"), OWN_ASSERTION),
        (failed(f"{HERE}: ", f"{CORE}: AssertionError"), OWN_ASSERTION),
        (failed(f"{HERE}: ", f"{CORE}: LocalError"), OWN_ASSERTION),
        (failed(f"{HERE}: ", f"{CORE}: KeyError"), CRASH),
        (failed(f"{HERE}: ", f"{CORE}: NameError"), CRASH),
        (failed(f"{HERE}: AttributeError"), CRASH),
        (failed(f"{HERE}: ", f"{CORE}: KeyError", f"{HERE}: AssertionError"), ORACLE),  # while it was handled
        (GROUP.replace("KIND", "AssertionError").replace("FILE", "/src/tests/property/test_it.py"), ORACLE),
        (GROUP.replace("KIND", "oarlock.raft.errors.LocalError").replace("FILE", CORE), OWN_ASSERTION),
        (GROUP.replace("KIND", "TypeError").replace("FILE", CORE), CRASH),
        ("Segmentation fault", CRASH),
    ],
)
def test_crash_of_a_test_does_not_count_as_a_catch(output: str, verdict: str) -> None:
    assert of_test(output) == verdict
