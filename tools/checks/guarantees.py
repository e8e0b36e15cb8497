#!/usr/bin/env python3
"""Checks that every guarantee in docs/concepts/guarantees.md has a test that CI runs on every commit.

That page gives each guarantee a bold name. Each row of docs/development/guarantee-tests.md has such a name, a statement
and its tests. Every guarantee needs a row, and every row needs a guarantee and a test that CI runs.

A long test does not count, because its last run may predate the code. The exception is a test that needs Kubernetes,
for most of which CI has no time. Rows that only the long scenarios check belong in the section `LONG_ONLY`.

Everything that the page of tests names in backticks must exist. A token with `::` is a test, and a token that ends in
`.py` is a file.
"""

import ast
import fnmatch
import functools
import pathlib
import re
import sys
from collections.abc import Collection, Iterator

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT)]

USER_PAGE = ROOT / "docs/concepts/guarantees.md"
TESTS_PAGE = ROOT / "docs/development/guarantee-tests.md"
GUARANTEED = "## What is guaranteed"
NEEDS_KUBERNETES = ("tests/e2e/", "tests/apiserver/", "tests/etcd/kubernetes/")
LONG_ONLY = "## Checked only by long tests"


def lines_of(page: str) -> Iterator[tuple[str, str]]:
    """Yields each line, preceded by the second-level heading of its section."""
    section = ""
    for line in page.splitlines():
        section = line if line.startswith("## ") else section
        yield section, line


def is_row(line: str) -> bool:
    return line.startswith("|") and not line.startswith("|---") and not line.endswith("| Tests |")


def check_names(user_page: str, tests_page: str) -> list[str]:
    """Returns the faults in the correspondence between the guarantees and the rows."""
    faults, names, tested = [], [], set()
    for section, line in lines_of(user_page):
        if section != GUARANTEED or not line.startswith(("* ", "- ", "|")):
            continue
        if not (match := re.match(r"\* \*\*(.+?)\.\*\* ", line)):
            faults.append(f"this guarantee must start with `* **Name.**`: {line}")
        elif match[1] in names:
            faults.append(f'two guarantees are named "{match[1]}"')
        else:
            names.append(match[1])
    for section, line in lines_of(tests_page):
        if not is_row(line):
            continue
        name = line.split("|")[1].strip(" *")
        if name not in names:
            faults.append(f'{USER_PAGE.name} has no guarantee "{name}"')
        if section != LONG_ONLY:
            tested.add(name)
    return faults + [f'{TESTS_PAGE.name} has no row that CI tests for "{name}"' for name in names if name not in tested]


def check_page(page: str, tiers: Collection[str]) -> tuple[list[str], int]:
    """Returns the faults and the number of statements, given the page of tests and the paths that CI runs."""
    faults, statements = [], 0
    for section, line in lines_of(page):
        tokens = re.findall("`([^`]+)`", line)
        tests = [token for token in tokens if "::" in token]
        missing = [test for test in tests if not exists(test)]
        missing += [token for token in tokens if token.endswith(".py") and not (ROOT / token).is_file()]
        faults += [f"there is no {name}" for name in missing]
        if not is_row(line):
            continue
        if section == LONG_ONLY:
            faults += [] if tests else [f"this row names no test: {line}"]
            continue
        statements += 1
        if not any(in_a_tier(test, tiers) for test in tests):
            faults.append(f'CI runs no test of this row on every commit; add one, or move it to "{LONG_ONLY}": {line}')
    return faults, statements


@functools.cache
def functions(path: str) -> dict[str, str]:
    """Returns the functions of a Python file, each with the source of its own and its module's markers."""
    if not path.endswith(".py") or not (ROOT / path).is_file():
        return {}
    module = ast.parse((ROOT / path).read_text())
    marks = [one for one in module.body if isinstance(one, ast.Assign) and ast.unparse(one.targets[0]) == "pytestmark"]
    return {
        node.name: "\n".join(ast.unparse(one) for one in (*marks, *node.decorator_list))
        for node in ast.walk(module)
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    }


def exists(test: str) -> bool:
    """`path::name` or `path::name[id]`; the id is not checked."""
    path, _, name = test.partition("::")
    return name.partition("[")[0] in functions(path)


def in_a_tier(test: str, tiers: Collection[str]) -> bool:
    """Returns True if a tier collects the test, and either CI runs it or it needs Kubernetes."""
    path, _, name = test.partition("::")
    file = pathlib.PurePosixPath(path)
    if not (exists(test) and any(map(file.is_relative_to, tiers)) and fnmatch.fnmatch(file.name, "test_*.py")):
        return False
    function, _, case = name.removesuffix("]").partition("[")
    markers = functions(path)[function]
    omits_case = (
        case and "pytest.mark.ci_cases" in markers and not re.search(rf"ci_cases\(.*'{re.escape(case)}'", markers)
    )
    return path.startswith(NEEDS_KUBERNETES) or not (omits_case or "pytest.mark.long" in markers)


def main() -> int:
    from tools.ci.tiers import TIERS

    tiers = [path for tier in TIERS for path in tier.paths]
    faults, statements = check_page(TESTS_PAGE.read_text(), tiers)
    faults += check_names(USER_PAGE.read_text(), TESTS_PAGE.read_text())
    print(*faults, f"{statements} statements of guarantees, {len(faults)} faults", sep="\n")
    return 1 if faults or not statements else 0


if __name__ == "__main__":
    sys.exit(main())
