#!/usr/bin/env python3
"""Checks that every guarantee in docs/concepts/guarantees.md has a test that CI runs on every commit.

A long test never counts, whatever docs/development/long-test-results.md says, because its last run may predate the
code. A row may name one as additional evidence. Rows that have only long tests belong in the section `LONG_ONLY`, and
are not guarantees. A `sampled` test does not count either.

Everything that the page names in backticks must exist: a token with `::` is a test, one that ends in `.py` is a file.
"""

from __future__ import annotations

import ast
import fnmatch
import functools
import pathlib
import re
import sys
from collections.abc import Collection

ROOT = pathlib.Path(__file__).resolve().parents[1]
sys.path[:0] = [str(ROOT)]

PAGE = ROOT / "docs/concepts/guarantees.md"
ROTATING = "tests/e2e/scenarios"  # CI runs only one of these for each commit
OCCASIONAL = re.compile(r"pytest\.mark\.(long|sampled)")
LONG_ONLY = "## Checked only by long tests"


def check_page(page: str, tiers: Collection[str]) -> tuple[list[str], int]:
    """Returns the faults and the number of guarantees, given the page and the paths that CI runs on every commit."""
    faults, guarantees, section = [], 0, ""
    for line in page.splitlines():
        section = line if line.startswith("## ") else section
        tokens = re.findall("`([^`]+)`", line)
        tests = [token for token in tokens if "::" in token]
        missing = [test for test in tests if not exists(test)]
        missing += [token for token in tokens if token.endswith(".py") and not (ROOT / token).is_file()]
        faults += [f"there is no {name}" for name in missing]
        if not line.startswith("|") or line.startswith("|---") or line.endswith(("| Tests |", "| Long test |")):
            continue
        if section == LONG_ONLY:
            faults += [] if tests else [f"this row names no test: {line}"]
            continue
        guarantees += 1
        if not any(in_a_tier(test, tiers) for test in tests):
            faults.append(f'CI runs no test of this row on every commit; add one, or move it to "{LONG_ONLY}": {line}')
    return faults, guarantees


@functools.cache
def functions(path: str) -> dict[str, bool]:
    """Returns the functions of a Python file, each with whether it, a case or its module is `long` or `sampled`."""
    if not path.endswith(".py") or not (ROOT / path).is_file():
        return {}
    module = ast.parse((ROOT / path).read_text())
    marks = [one for one in module.body if isinstance(one, ast.Assign) and ast.unparse(one.targets[0]) == "pytestmark"]
    return {
        node.name: any(OCCASIONAL.search(ast.unparse(one)) for one in (*marks, *node.decorator_list))
        for node in ast.walk(module)
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    }


def exists(test: str) -> bool:
    """`path::name` or `path::name[id]`; the id is not checked."""
    path, _, name = test.partition("::")
    return name.partition("[")[0] in functions(path)


def in_a_tier(test: str, tiers: Collection[str]) -> bool:
    """Does pytest find it below one of the tiers' paths, and run it each time?"""
    path, _, name = test.partition("::")
    file = pathlib.PurePosixPath(path)
    collected = any(file.is_relative_to(top) for top in tiers) and fnmatch.fnmatch(file.name, "test_*.py")
    collected = collected and not file.is_relative_to(ROTATING)
    return collected and functions(path).get(name.partition("[")[0]) is False


def main() -> int:
    from tools.ci.tiers import TIERS

    tiers = [path for tier in TIERS for path in tier.paths]
    faults, guarantees = check_page(PAGE.read_text(), tiers)
    print(*faults, f"{guarantees} guarantees, {len(faults)} faults", sep="\n")
    return 1 if faults or not guarantees else 0


if __name__ == "__main__":
    sys.exit(main())
