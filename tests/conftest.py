"""Gives the tests the same environment and the same examples in every run. `support/levels.py` selects the tests.

Collecting tests must not install, build or start anything. Such work belongs in a fixture or in `tools/ci/tiers.py`.
"""

import fcntl
import gc
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

TESTS = Path(__file__).parent
ETCD, INTEGRATION = TESTS / "etcd", TESTS / "integration"

pytest_plugins = ["tests.support.levels", "tests.support.hidden_failures", "tests.support.previous_manual.fixtures"]
collect_ignore = ["console"]  # These tests have their own pytest.ini, which applies only to `pytest tests/console`.

# With these variables, Typer and Rich write terminal styles even to a pipe. Typer reads them when it is imported.
for variable in ("GITHUB_ACTIONS", "FORCE_COLOR", "PY_COLORS", "TTY_COMPATIBLE"):
    os.environ.pop(variable, None)

os.environ["OARLOCK_CREDENTIALS"] = ""  # No client may use a credentials directory that exists on this host.

# Some tiers run at the lowest priority, so the duration of an example says nothing about the code.
settings.register_profile(
    "default", derandomize=True, database=None, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("default")  # Hypothesis would otherwise use its own profile wherever the variable CI is set.

# A failed assertion in a directory's support module shows its values, as it does in a test.
pytest.register_assert_rewrite(
    *(".".join(path.relative_to(TESTS.parent).with_suffix("").parts) for path in TESTS.rglob("*support.py"))
)

gc.set_threshold(20_000)  # Importing and collecting tests creates many long-lived objects.


@pytest.fixture(autouse=True, scope="session")
def first_contact_seconds() -> Iterator[float]:
    """Lets the embedded members in this process bootstrap without the usual delay, and yields that delay."""
    from oarlock.runtime import bootstrap_guard

    seconds = bootstrap_guard.FIRST_CONTACT_SECONDS
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(bootstrap_guard, "FIRST_CONTACT_SECONDS", 0)
        yield seconds


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items.sort(key=is_alone, reverse=True)  # The other workers begin with short tests, so these wait little.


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
