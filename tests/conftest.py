"""Selects the tests of a run by level, and gives property tests the same examples in every run.

    level   tests                                  is the default for
    quick   those not marked `slow` or `long`      `pytest` without paths, which uses `testpaths` in pyproject.toml
    ci      also `slow`, and one long chaos test   `pytest DIRECTORY` and `pytest FILE`
    long    all                                    `pytest FILE::TEST`

The long tests in subdirectories of tests/chaos are not part of the rotation. With OARLOCK_SAMPLE=1, which `.ci/run`
sets, the level `ci` runs only this rotation's share of the tests that are marked `sampled`.

Collecting tests must not install, build or start anything. Such work belongs in a fixture or in `tools/ci/tiers.py`.
"""

import fcntl
import gc
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from tools.ci import rotation

OMITTED_MARKERS = {"quick": ("slow", "long"), "ci": ("long",), "long": ()}
TESTS = Path(__file__).parent
CHAOS, ETCD, INTEGRATION = TESTS / "chaos", TESTS / "etcd", TESTS / "integration"
POWER_CUTS = TESTS / "simulation" / "test_power_cuts.py"

collect_ignore = ["console"]  # These tests have their own pytest.ini, which applies only to `pytest tests/console`.

# Some tiers run at the lowest priority, so the duration of an example says nothing about the code.
settings.register_profile(
    "default", derandomize=True, database=None, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)

# A failed assertion in a directory's support module shows its values, as it does in a test.
pytest.register_assert_rewrite(
    *(".".join(path.relative_to(TESTS.parent).with_suffix("").parts) for path in TESTS.rglob("*support.py"))
)

gc.set_threshold(20_000)  # Importing and collecting tests creates many long-lived objects.


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--level",
        choices=list(OMITTED_MARKERS),
        help="quick omits slow and long tests, ci omits long tests, and long omits nothing "
        "(default: quick without paths, ci for directories and files, long for test IDs)",
    )


def level(config: pytest.Config) -> str:
    if given := config.getoption("--level"):
        return str(given)
    if config.args_source is pytest.Config.ArgsSource.TESTPATHS:
        return "quick"
    return "long" if all("::" in argument for argument in config.args) else "ci"


def pytest_report_header(config: pytest.Config) -> str:
    return f"level: {level(config)} (set with --level={'|'.join(OMITTED_MARKERS)})"


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    long = [item for item in items if item.get_closest_marker("long")]
    for item in long:
        if {CHAOS, ETCD}.isdisjoint(item.path.parents) and item.path != POWER_CUTS:
            raise pytest.UsageError(
                f"{item.nodeid} would never run, because `make test-long` looks for the marker `long` only in "
                "tests/chaos, tests/etcd and tests/simulation/test_power_cuts.py. Mark the test `slow` instead."
            )
    markers = OMITTED_MARKERS[level(config)]
    omitted = {item for item in items if any(map(item.get_closest_marker, markers))}
    if level(config) == "ci" and (rotating := [item for item in long if item.path.parent == CHAOS]):
        omitted.remove(rotating[rotation.number() % len(rotating)])
    if level(config) == "ci" and os.environ.get("OARLOCK_SAMPLE") == "1":
        omitted |= outside_the_sample(items, rotation.number())
    config.hook.pytest_deselected(items=[item for item in items if item in omitted])
    items[:] = [item for item in items if item not in omitted]
    items.sort(key=is_alone, reverse=True)  # The other workers begin with short tests, so these wait little.


def outside_the_sample(items: list[pytest.Item], number: int) -> set[pytest.Item]:
    tests: dict[str, list[pytest.Item]] = {}
    for item in items:
        if item.get_closest_marker("sampled"):
            tests.setdefault(item.name.partition("[")[0], []).append(item)
    return {item for name, cases in tests.items() for item in set(cases) - set(rotation.sample(name, cases, number))}


def is_alone(item: pytest.Item) -> bool:
    return item.get_closest_marker("alone") is not None


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """These tests share a lock, or hold it alone. The first lock keeps others from overtaking a waiting test."""
    if {ETCD, INTEGRATION}.isdisjoint(item.path.parents):
        return (yield)
    with open(__file__) as turn, open(TESTS.parent / "pyproject.toml") as host:
        fcntl.flock(turn, fcntl.LOCK_EX)
        fcntl.flock(host, fcntl.LOCK_EX if is_alone(item) else fcntl.LOCK_SH)
        fcntl.flock(turn, fcntl.LOCK_UN)
        return (yield)


def pytest_collection_finish() -> None:
    """Keeps later garbage collections from scanning the modules and the tests again."""
    gc.freeze()
