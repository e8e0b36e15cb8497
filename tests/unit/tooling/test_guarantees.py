"""A promise that no test keeps is found, and so is a name on the page that leads nowhere."""

from __future__ import annotations

from pathlib import Path

import pytest
from tools import evidence, guarantees

HERE = "tests/unit/tooling/test_guarantees.py::test_a_row_needs_a_test_that_runs"
SELDOM = "tests/chaos/test_partitions.py::test_ring_of_overlapping_majorities_keeps_accepting_writes"  # marked `long`
SCENARIO = "tests/e2e/scenarios/scaling.py::test_scaling_with_retained_volumes_never_reuses_a_node_id[plain]"


def faults(page: str) -> list[str]:
    return guarantees.check_page(page, ["tests/unit", "tests/chaos", "tests/e2e"])[0]


@pytest.mark.parametrize(
    ("tests", "kept"),
    [
        (f"`{HERE}`", True),
        ("", False),
        (f"`{SCENARIO}`", False),
        (f"`{SELDOM}`", False),
        (f"`{SELDOM}`, `{HERE}`", True),
    ],
)
def test_a_row_needs_a_test_that_runs(tests: str, kept: bool) -> None:
    assert len(faults(f"| promise | {tests} |")) == (not kept)


def test_recorded_long_run_does_not_count_as_coverage_of_a_guarantee(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    passed = evidence.Run("e2e", ("0123456789ab",), "2026-01-01", "passed", "1 test")
    monkeypatch.setattr(evidence, "read", lambda: {"e2e": passed})
    monkeypatch.setattr(guarantees, "PAGE", tmp_path / "page.md")
    guarantees.PAGE.write_text(f"| promise | `{SCENARIO}` |")
    assert guarantees.main() == 1


def test_rows_with_only_long_tests_are_listed_separately_and_not_counted() -> None:
    row = f"| promise | `{SCENARIO}` |"
    assert guarantees.check_page(f"{guarantees.LONG_ONLY}\n{row}", ["tests/e2e"]) == ([], 0)
    assert len(faults(f"{guarantees.LONG_ONLY}\n| promise | |")) == 1
    assert len(faults(f"{guarantees.LONG_ONLY}\n## The next section\n{row}")) == 1


@pytest.mark.parametrize("line", ["So {} shows.", f"| promise | `{HERE}`, {{}} |"])
@pytest.mark.parametrize(
    "name", ["tests/unit/gone.py", "tests/unit/gone.py::test", f"{HERE}_not", "docs/concepts/guarantees.md::x"]
)
def test_every_name_on_the_page_must_exist(line: str, name: str) -> None:
    assert faults(line.format(f"`{name}`")) == [f"there is no {name}"]
