"""Reads lists/PACKAGE.toml, which says for every test of a Go package whether it runs, and what it must do.

* `served`: the test must start a server and call it.
* `without_calls`: the test starts a server, but need not make a call that reaches a service.
* `without_server`: the test must not start a server. It says nothing about Oarlock.
* `excluded`: groups of tests that do not run, each with a `reason`.
* `quick`: the served tests that CI runs for every commit.
* `runs_after`: for a test that depends on global state, the earlier test that must run in the same process.
* `skipped_subtests`: the subtests that skip themselves with any server.
* `excluded_subtests`: a `pattern` for Go's `-test.skip`, and a `reason`.
"""

import enum
import tomllib
from dataclasses import dataclass
from pathlib import Path

LISTS = Path(__file__).parent / "lists"


class Use(enum.Enum):
    SERVED = "served"
    WITHOUT_CALLS = "without_calls"
    WITHOUT_SERVER = "without_server"


@dataclass(frozen=True)
class GoTest:
    package: str
    name: str
    use: Use = Use.SERVED
    quick: bool = False
    expected_skips: frozenset[str] = frozenset()
    skip_pattern: str = ""
    runs_after: str = ""

    def __str__(self) -> str:
        return f"{self.package}.{self.name}"


@dataclass(frozen=True)
class Catalog:
    tests: tuple[GoTest, ...]
    excluded: tuple[str, ...]

    @property
    def names(self) -> list[str]:
        return sorted([*(test.name for test in self.tests), *self.excluded])


def read(package: str) -> Catalog:
    """Raises ValueError if the list is inconsistent."""
    listed = tomllib.loads((LISTS / f"{package}.toml").read_text())
    quick, groups = set(listed.get("quick", ())), listed.get("excluded", ())
    if unknown := quick - set(listed["served"]):
        raise ValueError(f"{package}.toml: these quick tests are not in `served`: {sorted(unknown)}")
    if not all(group.get("reason") for group in groups):
        raise ValueError(f"{package}.toml: every group of excluded tests needs a reason")
    skips, pattern = listed.get("skipped_subtests", ()), listed.get("excluded_subtests", {}).get("pattern", "")
    tests = [
        GoTest(
            package,
            name,
            use,
            quick=name in quick,
            expected_skips=frozenset(skip for skip in skips if skip.partition("/")[0] == name),
            skip_pattern=pattern,
            runs_after=listed.get("runs_after", {}).get(name, ""),
        )
        for use in Use
        for name in listed.get(use.value, ())
    ]
    return Catalog(tuple(tests), tuple(name for group in groups for name in group["tests"]))
