"""Runs Kubernetes' own integration tests, each of which starts a kube-apiserver, against three members.

If the store refuses the connection, Kubernetes' test framework starts an etcd from PATH, and the tests pass against
that. Each test therefore runs without an etcd in its PATH, and passes only if it has raised Oarlock's revision.
"""

import asyncio
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.etcd.kubernetes.control_plane import MEMBERS, serving_etcd_api
from tests.etcd.kubernetes.integration_programs import PACKAGES, declared_tests, program, workspace
from tests.support.etcd_client import EtcdClient
from tests.support.process_cluster import ProcessCluster

TIMEOUT_SECONDS = 900
TOOLS = ("bash", "cat")  # The credential plugin in the tests of `client` needs these programs.
MARKS = {"TestPatchConflicts": pytest.mark.alone}  # It is CPU-bound, and its requests time out after 34 s.
TESTS = [
    pytest.param(package, test, id=f"package-{package}-{test}", marks=MARKS.get(test, ()))
    for package, listed in PACKAGES.items()
    for test in listed["tests"]
]

pytestmark = pytest.mark.timeout(TIMEOUT_SECONDS + 60)


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    """The tests of a process share a cluster, because each has its own key prefix. They support only plain HTTP."""
    running = ProcessCluster(tmp_path_factory.mktemp("oarlock"), ["--keep-revisions", "all"])
    with asyncio.Runner() as runner:
        try:
            runner.run(running.begin(*MEMBERS))
            runner.run(serving_etcd_api(running))
            yield running
        finally:
            runner.run(running.close())


@pytest.mark.parametrize("package", PACKAGES, ids=[f"package-{name}" for name in PACKAGES])
def test_the_list_names_every_test_of_the_package(package: str) -> None:
    groups = PACKAGES[package].get("excluded", [])
    assert all(group["reason"] for group in groups)
    listed = [*PACKAGES[package]["tests"], *(test for group in groups for test in group["tests"])]
    assert sorted(listed) == sorted(declared_tests(package))


@pytest.mark.parametrize(("package", "test"), TESTS)
def test_kubernetes_integration_test_passes(store: ProcessCluster, package: str, test: str, tmp_path: Path) -> None:
    url = store.members[MEMBERS[0]].client_url
    before = _revision(url)
    status = _run(package, test, url, tmp_path)
    output = (tmp_path / "output").read_text(errors="replace")
    # A program can also fail after its test has passed, for example in the check for leaked goroutines.
    results = "\n".join(re.findall(r"^\s*--- (?:FAIL|SKIP).*", output, re.MULTILINE) or output.splitlines()[-20:])
    assert (status, f"--- PASS: {test} (" in output) == (0, True), f"see {tmp_path / 'output'}\n{results}"
    assert _revision(url) > before, "the test wrote nothing to Oarlock"
    assert store.complaints() == []


def _run(package: str, test: str, url: str, root: Path) -> int:
    """Returns the exit status of the test, and leaves its output in the file `output`."""
    working, variables = workspace(package, root / "workspace")
    (root / "bin").mkdir()
    for tool in TOOLS:
        (root / "bin" / tool).symlink_to(shutil.which(tool))
    variables.update(PATH=str(root / "bin"), HOME=str(root), TMPDIR=str(root), KUBE_INTEGRATION_ETCD_URL=url)
    link = root / f"{working.name}.test"  # A test expects the name that `go test` gives its program.
    link.symlink_to(program(package))
    command = [link, "-test.v", f"-test.run=^{test}$", f"-test.timeout={TIMEOUT_SECONDS}s"]
    with (root / "output").open("wb") as output:
        return subprocess.run(command, cwd=working, env=variables, stdout=output, stderr=output).returncode


def _revision(url: str) -> int:
    with EtcdClient(url) as client:
        return client.call("Range", key=b"any").header.revision
