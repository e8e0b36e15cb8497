"""The check reports a guarantee that CI does not test, a row without a guarantee, and a missing test."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tools.checks import guarantees
from tools.ci import evidence

HERE = "tests/unit/tooling/test_guarantees.py::test_a_row_needs_a_test_that_runs"
LONG = "tests/chaos/test_partitions.py::test_ring_of_overlapping_majorities_keeps_accepting_writes"  # marked `long`
SCENARIO = "tests/e2e/scenarios/scaling.py::test_scaling_with_retained_volumes_never_reuses_a_node_id[plain]"
USER_PAGE = f"{guarantees.GUARANTEED}\n* **Durable.** Text.\n"
ROW = f"| **Durable** | A statement. | `{HERE}` |\n"


def faults(page: str) -> list[str]:
    return guarantees.check_page(page, ["tests/unit", "tests/chaos", "tests/e2e"])[0]


@pytest.mark.parametrize(
    ("tests", "kept"),
    [
        (f"`{HERE}`", True),
        ("", False),
        (f"`{SCENARIO}`", False),
        (f"`{LONG}`", False),
        (f"`{LONG}`, `{HERE}`", True),
    ],
)
def test_a_row_needs_a_test_that_runs(tests: str, kept: bool) -> None:
    assert len(faults(f"| guarantee | {tests} |")) == (not kept)


@pytest.mark.parametrize(
    ("name", "test", "status"), [("Durable", HERE, 0), ("Durable", SCENARIO, 1), ("Renamed", HERE, 1)]
)
def test_check_passes_only_with_a_matching_row_that_ci_tests_despite_a_recorded_long_run(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, name: str, test: str, status: int
) -> None:
    passed = evidence.Run("e2e", "0123456789ab", "2026-01-01", "passed", "1 test")
    monkeypatch.setattr(evidence, "read", lambda: {"e2e": passed})
    monkeypatch.setattr(guarantees, "USER_PAGE", tmp_path / "user.md")
    monkeypatch.setattr(guarantees, "TESTS_PAGE", tmp_path / "tests.md")
    guarantees.USER_PAGE.write_text(USER_PAGE)
    guarantees.TESTS_PAGE.write_text(f"| **{name}** | A statement. | `{test}` |")
    assert guarantees.main() == status


@pytest.mark.parametrize(
    ("user_page", "tests_page", "fault"),
    [
        (f"{USER_PAGE}* **Atomic.** Text.", ROW, 'no row that CI tests for "Atomic"'),
        (USER_PAGE, f"{guarantees.LONG_ONLY}\n{ROW}", 'no row that CI tests for "Durable"'),
        (USER_PAGE, f"{ROW}| **Atomic** | | |", 'no guarantee "Atomic"'),
        (USER_PAGE, f"{ROW}{guarantees.LONG_ONLY}\n| **Atomic** | | |", 'no guarantee "Atomic"'),
        (f"{USER_PAGE}## What is not guaranteed\n* **Fast.** Text.", f"{ROW}| **Fast** | | |", 'no guarantee "Fast"'),
        (f"{USER_PAGE}* Text without a name.", ROW, "must start with"),
        (f"{USER_PAGE}* **Durable.** Again.", ROW, "two guarantees are named"),
    ],
)
def test_guarantees_and_rows_must_correspond(user_page: str, tests_page: str, fault: str) -> None:
    (found,) = guarantees.check_names(user_page, tests_page)
    assert fault in found


def test_rows_with_only_long_tests_are_listed_separately_and_not_counted() -> None:
    row = f"| guarantee | `{SCENARIO}` |"
    assert guarantees.check_page(f"{guarantees.LONG_ONLY}\n{row}", ["tests/e2e"]) == ([], 0)
    assert len(faults(f"{guarantees.LONG_ONLY}\n| guarantee | |")) == 1
    assert len(faults(f"{guarantees.LONG_ONLY}\n## The next section\n{row}")) == 1


@pytest.mark.parametrize("line", ["So {} shows.", f"| guarantee | `{HERE}`, {{}} |"])
@pytest.mark.parametrize(
    "name", ["tests/unit/gone.py", "tests/unit/gone.py::test", f"{HERE}_not", "docs/concepts/guarantees.md::x"]
)
def test_every_name_on_the_page_must_exist(line: str, name: str) -> None:
    assert faults(line.format(f"`{name}`")) == [f"there is no {name}"]


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """An empty repository, which the checker reads instead of this repository."""
    monkeypatch.setattr(guarantees, "ROOT", tmp_path)
    yield tmp_path
    guarantees.functions.cache_clear()


def is_reported(root: Path, path: str, markers: str, case: str = "") -> bool:
    """Writes a test with the given markers, and returns whether a guarantee that names only this test is reported."""
    (root / path).parent.mkdir(parents=True)
    (root / path).write_text(f"{markers}\ndef test_it(): ...\n")
    found, _ = guarantees.check_page(f"| guarantee | `{path}::test_it{case}` |", ["tests"])
    assert all(fault.startswith("CI runs no test of this row") for fault in found)
    return bool(found)


@pytest.mark.parametrize(
    ("case", "reported"), [("", False), ("[leader]", False), ("[3.1]", False), ("[follower]", True), ("[lead]", True)]
)
def test_case_that_ci_cases_omits_does_not_count(root: Path, case: str, reported: bool) -> None:
    assert is_reported(root, "tests/chaos/test_a.py", '@pytest.mark.ci_cases("leader", "3.1")', case) is reported


@pytest.mark.parametrize(
    "markers", ["@pytest.mark.long", "pytestmark = pytest.mark.long", "@pytest.mark.ci_cases('a')"]
)
@pytest.mark.parametrize(
    ("directory", "reported"),
    [("e2e", False), ("apiserver", False), ("etcd/kubernetes", False), ("etcd", True), ("e2e_tools", True)],
)
def test_long_test_counts_only_if_it_needs_kubernetes(root: Path, markers: str, directory: str, reported: bool) -> None:
    assert is_reported(root, f"tests/{directory}/test_a.py", markers, "[b]") is reported
