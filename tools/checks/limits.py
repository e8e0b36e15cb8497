#!/usr/bin/env python3
"""Checks that every row of docs/reference/limits.md has a test that reaches the limit.

Such a test is in tests/chaos/limits, and names the first cell of each row that it tests: `@pytest.mark.limit("Key")`.
"""

import ast
import pathlib
import sys
from collections import Counter
from collections.abc import Collection, Iterator
from itertools import pairwise

ROOT = pathlib.Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs/reference/limits.md"
TESTS = ROOT / "tests/chaos/limits"
NEVER_CHECKED = ("pytest.mark.skip", "pytest.mark.xfail")


def rows_of(page: str) -> list[str]:
    """Returns the first cell of each row, except those of the tables' headers."""
    return [
        line.split("|")[1].strip()
        for line, following in pairwise([*page.splitlines(), ""])
        if line.startswith("|") and not line.startswith("|---") and not following.startswith("|---")
    ]


def rows_tested_by(source: str) -> Iterator[str]:
    for test in ast.parse(source).body:
        if not (isinstance(test, ast.FunctionDef | ast.AsyncFunctionDef) and test.name.startswith("test_")):
            continue
        if any(ast.unparse(marker).startswith(NEVER_CHECKED) for marker in test.decorator_list):
            continue
        for marker in test.decorator_list:
            if isinstance(marker, ast.Call) and ast.unparse(marker.func) == "pytest.mark.limit":
                yield from map(ast.literal_eval, marker.args)


def faults_of(rows: Collection[str], tested: Collection[str]) -> list[str]:
    return [
        *(f'{PAGE.name} has {count} rows named "{row}"' for row, count in Counter(rows).items() if count > 1),
        *(f'no test has the marker pytest.mark.limit("{row}")' for row in rows if row not in tested),
        *(f'a test names the row "{row}", which is not in {PAGE.name}' for row in sorted(tested) if row not in rows),
    ]


def main() -> int:
    rows = rows_of(PAGE.read_text())
    faults = faults_of(rows, {row for path in TESTS.glob("test_*.py") for row in rows_tested_by(path.read_text())})
    print(*faults, f"{len(rows)} limits, {len(faults)} faults", sep="\n")
    return 1 if faults or not rows else 0


if __name__ == "__main__":
    sys.exit(main())
