"""The planner, proved as far as tests go: random scenarios by the hundred thousand steps.

`tests/mutants` plants bugs in the operator that these scenarios must notice.

Out of these scenarios, because the operator does none of it yet: learners that stay (I8 is kept for those that join),
backups (I23), recovery of a lost quorum, certificates. What a real Raft must keep (I7, I22)
has its own tests below the operator; here it is what the operator might do to it.
"""

import ast
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import pytest
from tests.mutants.catalog import mutants_of
from tests.operator import fuzzer, lasting_fuzzer
from tests.operator.fake.cluster import InvariantViolation

WORKERS = 2
STEPS = 100_000
FIRST_SEED = 10_000
FAILED_LASTING_SEEDS = (
    *(106, 136, 152, 209, 214, 244, 366, 552, 749, 1177, 2237),
    *(3766, 4184, 4186, 4245, 4601, 4622, 4640, 4906, 6231, 7413, 8022, 11913, 12107),
    *(14079, 14288, 14640, 16976, 18250, 18769, 18890, 20736, 23312, 24026, 40792),
)
FLOORS = {
    "crashes": 150,
    "cached reads": 300,
    "stale reads": 500,
    "stale responses": 50,
    "missing responses": 300,
    "rejected calls": 80,
    "lost responses": 80,
    "scale": 100,
    "change image": 80,
    "rolls": 150,
    "replacements": 40,
    "evictions": 100,
    "started drains": 100,
    "ended drains": 5,
    "second operator": 30,
    "hibernate": 60,
}
# I11 to I13 are fault profiles, and I23 is out of scope.
INVARIANTS = {f"I{number}" for number in range(1, 25)} - {"I11", "I12", "I13", "I23"}


def _run_seeds(seeds: range) -> tuple[Counter[str], list[str]]:
    """In a process of its own: scenarios one after the other; what went wrong, with its seed."""
    fuzzer.quiet_logs()
    counts: Counter[str] = Counter()
    wrong = []
    for seed in seeds:
        if fuzzer.steps(counts) >= STEPS // WORKERS:
            break
        try:
            fuzzer.run_scenario(seed, counts)
        except InvariantViolation as oracle:
            wrong.append(f"scenario {seed}: {oracle}")
    return counts, wrong


@pytest.mark.parametrize("seed", [*range(FIRST_SEED, FIRST_SEED + 20), 10033, 20023])
def test_first_scenarios_keep_every_invariant(seed: int) -> None:
    assert fuzzer.steps(fuzzer.run_scenario(seed).counts)


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_a_hundred_thousand_steps_keep_every_invariant(capsys: pytest.CaptureFixture[str]) -> None:
    """Checks every invariant under all fault profiles. A crash may follow each side effect (I11)."""
    seeds = [range(FIRST_SEED * (1 + worker), FIRST_SEED * (1 + worker) + 5000) for worker in range(WORKERS)]
    counts: Counter[str] = Counter()
    wrong: list[str] = []
    with ProcessPoolExecutor(WORKERS) as pool:
        for some, failures in pool.map(_run_seeds, seeds):
            counts += some
            wrong += failures
    with capsys.disabled():
        print(f"\n{fuzzer.steps(counts)} steps: {dict(sorted(counts.items()))}")
    assert not wrong, "\n".join(wrong)
    assert fuzzer.steps(counts) >= STEPS
    assert {what: counts[what] for what, floor in FLOORS.items() if counts[what] < floor} == {}


@pytest.mark.parametrize("seed", [*range(10), *FAILED_LASTING_SEEDS])
def test_lasting_faults_cause_no_needless_wait(seed: int) -> None:
    assert lasting_fuzzer.run_seed(seed)[1] == ""


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_hundreds_of_lasting_faults_cause_no_needless_wait() -> None:
    assert lasting_fuzzer.main(10, 400) == 0


def test_same_seed_gives_the_same_run() -> None:
    first, again = fuzzer.run_scenario(FIRST_SEED), fuzzer.run_scenario(FIRST_SEED)
    assert (first.events, first.counts, first.sim.writes) == (again.events, again.counts, again.sim.writes)


def test_every_invariant_has_an_oracle_and_a_mutant_where_possible() -> None:
    """What is named in `oracles`, `fuzzer` and `fake.raft`; and that most of it was seen to fire."""
    here = Path(__file__).parent
    named = set()
    for file in ("oracles.py", "fuzzer.py", "fake/raft.py"):
        for node in ast.walk(ast.parse((here / file).read_text())):
            if isinstance(node, ast.Constant) and isinstance(node.value, str) and node.value[:1] in ("I", "N"):
                name = node.value.partition(":")[0]
                if name[1:].isdigit() and ":" in node.value:
                    named.add(name)
    assert named >= INVARIANTS, INVARIANTS - named
    mutated = {name for mutant in mutants_of("operator") if not mutant.test for name in mutant.caught_by}
    assert mutated <= named
    # See test_admin_token.py, test_quorum_recovery.py, test_drain.py, test_requested_replacement.py,
    # test_secure_defaults.py and test_quarantines.py in controller/.
    elsewhere = {"N20", "N27", "N28", "N29", "N31", "N54", "N60", "N61"}
    assert named - mutated - elsewhere <= {"I22", "N3", "N6", "N13", "N16", "N19", "N22", "N23"}, named - mutated
