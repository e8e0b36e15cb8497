"""The mutants as data: every edit fits the sources, what must catch a bug is there, and README.md names them."""

import ast
import re
from collections import Counter
from pathlib import Path

import pytest
from tests.mutants.__main__ import CHECK_KINDS, check_kind
from tests.mutants.catalog import (
    DIRECTORY,
    PACKAGES,
    ROOT,
    DoesNotApply,
    Edit,
    Mutant,
    all_mutants,
    applied,
    edited,
    mutants_of,
)

ALL = all_mutants()
TABLES = (DIRECTORY.parent / "README.md").read_text()


@pytest.mark.parametrize("mutant", ALL, ids=lambda mutant: mutant.name)
def test_mutant_changes_the_sources_and_compiles(mutant: Mutant) -> None:
    for file, text in edited(mutant).items():
        assert text != (ROOT / file).read_text()
        compile(text, file, "exec")


def test_mutant_is_applied_to_a_copy_of_the_sources() -> None:
    mutant = ALL[0]
    with applied(mutant) as environment:
        for file, text in edited(mutant).items():
            assert Path(environment["OARLOCK_MUTATED"], file).read_text() == text


@pytest.mark.parametrize(("old", "occurrences"), [("no such line\n", 0), ("import", 5)])
def test_edit_that_does_not_match_exactly_once_is_an_error(old: str, occurrences: int) -> None:
    mutant = Mutant("a stale bug", "", "", ("read",), (Edit("node/oarlock/raft/quorum.py", old, ""),))
    with (
        pytest.raises(DoesNotApply, match=r"a stale bug: \d+ places in node/oarlock/raft/quorum.py read"),
        applied(mutant),
    ):
        pass


def test_names_are_unique() -> None:
    assert [name for name, count in Counter(mutant.name for mutant in ALL).items() if count > 1] == []


def test_every_package_has_at_least_six_mutants_for_randomized_tests() -> None:
    """And not to a test written for one."""
    for group in PACKAGES:
        assert sum(check_kind(mutant) in CHECK_KINDS[:3] for mutant in mutants_of(group)) >= 6, group


def test_oracles_and_tests_that_mutants_refer_to_exist() -> None:
    """Oracles of the simulation, by the calls that raise them, and tests. The operator's are tested apart."""
    calls = [
        node
        for path in (ROOT / "tests/simulation").rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "violated"
    ]
    oracles = {call.args[0].value for call in calls}
    for mutant in ALL:
        if mutant.test:
            file, _, name = mutant.test.partition("::")
            assert len(mutant.caught_by) == 1
            assert f"def {name}" in (ROOT / file).read_text()
        elif mutant.harness != "operator":
            assert set(mutant.caught_by) <= oracles, mutant.name


def rows(title: str) -> dict[str, set[str]]:
    """Of a table of README.md: the names in each row, by what its first cell says."""
    part = TABLES.partition(f"\n## {title}\n")[2].partition("\n## ")[0]
    lines = [line for line in part.splitlines() if line.startswith("| ")]
    return {line.split("|")[1].strip(): set(re.findall(r"`([^`]+)`", line.split("|")[-2])) for line in lines}


GO_RAFT, OTHERS, RULES = (rows(t) for t in ("Defects of go-raft", "Known bugs of other systems", "Safety rules"))


def test_every_name_in_the_tables_is_a_mutant() -> None:
    named = [name for table in (GO_RAFT, OTHERS, RULES) for names in table.values() for name in names]
    assert len(named) >= 100
    assert set(named) - {mutant.name for mutant in ALL} == set()


def test_mutant_is_listed_under_each_defect_and_rule_that_its_source_cites() -> None:
    for mutant in ALL:
        for number in re.findall(r"go-raft defect (\d+)", mutant.source):
            assert mutant.name in GO_RAFT[number], mutant.source
        for number in re.findall(r"\brule (\d+)", mutant.source):
            assert mutant.name in RULES[number], mutant.source


def test_every_rule_has_a_row() -> None:
    numbers = re.findall(r"^(\d+)\. ", (ROOT / "docs/development/safety-rules.md").read_text(), re.MULTILINE)
    assert numbers == list(RULES)[1:]
