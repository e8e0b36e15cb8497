"""Runs the tests of etcd and Kubernetes that the files in lists/ name, each as one test of pytest."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.etcd.suites import catalog, programs, runner
from tests.etcd.suites.catalog import GoTest

PACKAGES = (*programs.KUBERNETES_PACKAGES, *programs.ETCD_PACKAGES)


def has_tight_time_limit(test: GoTest) -> bool:
    if test.package == "common":
        return "Auth" in test.name  # They allow 10 s for starting a cluster and for many logins, which compute hashes.
    return test.name == "TestV3LockLockWaiter"  # It allows 200 ms for the handover of a lock.


def go_tests() -> Iterator[Any]:
    """CI runs the tests that the lists name as quick."""
    for test in (test for package in PACKAGES for test in catalog.read(package).tests):
        marks = [] if test.quick else [pytest.mark.long]
        if has_tight_time_limit(test):
            marks.append(pytest.mark.alone)
        yield pytest.param(test, id=str(test), marks=marks)


@pytest.mark.usefixtures("_fork_servers_ready")
@pytest.mark.timeout(runner.TIMEOUT_SECONDS + 60)
@pytest.mark.parametrize("test", list(go_tests()))
async def test_passes(test: GoTest, tmp_path: Path, against_etcd: bool) -> None:
    outcome = await runner.run(test, tmp_path, against_etcd=against_etcd)
    if problems := runner.problems(test, outcome, against_etcd=against_etcd):
        pytest.fail("\n".join([*problems, f"The logs are in {tmp_path}.", outcome.output[-6000:]]), pytrace=False)


@pytest.mark.parametrize("package", PACKAGES)
def test_the_list_names_each_test_of_the_package_once(package: str) -> None:
    assert catalog.read(package).names == runner.listed_by_program(package)
