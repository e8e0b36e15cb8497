"""What users import is in the wheel, and works without the checkout."""

import importlib.util
import os
import re
import subprocess
import sys
import tomllib
import zipfile
from functools import partial
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.version import Version
from tests.support.dev_cluster import dev_cluster

from oarlock.testing import LocalStore

ROOT = Path(__file__).parents[3]
SENSITIVE_TESTS = ("golden", "unit/codec", "unit/cli", "unit/tls", "unit/client", "unit/api/test_bad_input.py")
USE = """
import oarlock.client, pathlib
from oarlock import *
from oarlock.testing import LocalMember

class Counter(Machine):
    value: Value[int] = Value(0)

    @command
    def add(self, by: int = 1) -> int:
        self.value.set(self.value.get() + by)
        return self.value.get()

with LocalMember(Counter) as member:
    assert [member.do(Counter.add), member.do(Counter.add, by=2)] == [1, 3]
assert {Error, Machine, MachineError, Member, Rejected, Table, Value, command, problem, query}
from oarlock.etcd_messages import etcdserverpb
assert etcdserverpb.PutRequest(key=b"a").SerializeToString()
assert oarlock.client.Client and oarlock.client.AsyncClient
from oarlock.api.console.app import read_files
assert {"", "main.js", "lib/api.js", "styles/base.css", "icon.svg"} <= read_files().keys()
print(pathlib.Path(oarlock.__file__).parents[1])
"""


USE_CLIENT = """
import asyncio, datetime, decimal, sys
import oarlock
from oarlock.client import *

with Client(sys.argv[1]) as store:
    with store.lock("locks/a") as lock:
        store.transaction(lambda t: t.put("a", 1), fence=lock)()
    stop = Cancellation()
    for change in store.watch("a", since=store.list("a")[0].revision, cancel=stop):
        stop.cancel()
    assert asyncio.run(AsyncClient(sys.argv[1]).get("a")).text == change.text == "1"

    def pay(self, amounts: list[decimal.Decimal], at: datetime.datetime) -> None: ...

    try:  # The call reaches the member, whose key-value store has no such command.
        store.do(pay, [decimal.Decimal(1)], datetime.datetime.now(datetime.UTC))
    except Error as error:
        assert error.code == "no_such_route", error
try:
    from oarlock import Machine
except ImportError as error:
    print(error)
"""
NEEDS_FULL_PACKAGE = "oarlock.Machine is not part of oarlock-client; install the package oarlock instead"
TEST_PACKAGES = ("pytest", "pytest-asyncio", "pytest-timeout", "pytest-xdist", "hypothesis", "pyyaml", "attrs")


def build_wheel(directory: Path, project: Path = ROOT) -> Path:
    build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(directory)]
    subprocess.run(build, cwd=project, check=True, capture_output=True)
    return next(directory.glob("*.whl"))


def lowest_versions(project: Path, pip: Path) -> list[str]:
    """Pins each dependency to its lowest permitted version that has a wheel for this interpreter."""

    def lowest(need: Requirement) -> str:
        # `pip index versions` ignores --only-binary, whereas the error for a missing version lists only wheels.
        missing = (pip, "install", "--dry-run", "--only-binary=:all:", f"{need.name}==0.0.0.0.1")
        error = subprocess.run(missing, capture_output=True, text=True).stderr
        available = re.findall(r"\(from versions: (.+)\)", error)[0].split(", ")
        return f"{need.name}=={min(need.specifier.filter(available), key=Version)}"

    needs = map(Requirement, tomllib.loads((project / "pyproject.toml").read_text())["project"]["dependencies"])
    return [lowest(need) for need in needs if need.marker is None or need.marker.evaluate()]


def run_in(directory: Path, *command: str | Path) -> str:
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.slow
def test_client_wheel_needs_only_its_own_dependencies(tmp_path: Path) -> None:
    site = tmp_path / "site"
    zipfile.ZipFile(build_wheel(tmp_path, ROOT / "node")).extractall(site)
    for name in ("httpx", "httpcore", "h11", "anyio", "idna", "certifi", "msgspec", "sniffio", "typing_extensions"):
        spec = importlib.util.find_spec(name)
        source = Path(spec.origin).parent if spec.submodule_search_locations else Path(spec.origin)
        (site / source.name).symlink_to(source)
    with LocalStore() as local:  # -S hides all installed packages.
        assert run_in(site, sys.executable, "-S", "-c", USE_CLIENT, local.url).strip() == NEEDS_FULL_PACKAGE


@pytest.mark.long
@pytest.mark.parametrize("versions", ["lowest", "newest"])
def test_client_wheel_works_beside_an_old_pydantic(tmp_path: Path, versions: str) -> None:
    run, programs = partial(run_in, tmp_path), tmp_path / "venv/bin"
    run(sys.executable, "-m", "venv", programs.parent)
    pins = lowest_versions(ROOT / "node", programs / "pip") if versions == "lowest" else []
    run(programs / "pip", "install", build_wheel(tmp_path, ROOT / "node"), "pydantic<2", *pins)
    with LocalStore() as local:
        assert run(programs / "python", "-c", f"import pydantic{USE_CLIENT}", local.url).strip() == NEEDS_FULL_PACKAGE


@pytest.mark.slow
def test_wheel_contains_everything_that_users_import(tmp_path: Path) -> None:
    site = tmp_path / "site"
    zipfile.ZipFile(build_wheel(tmp_path)).extractall(site)
    about = {**os.environ, "PYTHONPATH": str(site)}
    done = subprocess.run([sys.executable, "-c", USE], cwd=tmp_path, env=about, capture_output=True, text=True)
    assert (done.stdout.strip(), done.stderr) == (str(site), "")
    (shared,) = site.glob("*.data/data/share/oarlock")
    assert {file.name for file in shared.rglob("*.*")} == {"oarlock.service", "alerts.yaml", "oarlock.json"}


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("versions", ["lowest", "newest"])
def test_wheel_runs_a_cluster_with_the_permitted_dependencies(tmp_path: Path, versions: str) -> None:
    """Every other test uses the locked versions, but an application may have older or newer ones."""
    run, programs = partial(run_in, tmp_path), tmp_path / "venv/bin"
    run(sys.executable, "-m", "venv", programs.parent)
    # The operator's packages need a newer pydantic than Oarlock does.
    extra, pins = ("archive", lowest_versions(ROOT, programs / "pip")) if versions == "lowest" else ("operator", [])
    run(programs / "pip", "install", f"{build_wheel(tmp_path)}[{extra}]", *TEST_PACKAGES, *pins)
    with dev_cluster(tmp_path, program=[str(programs / "oarlock")]) as cluster:
        endpoint = f"--endpoint=http://127.0.0.1:{cluster.port}"
        run(programs / "oarlock", "put", "greeting", "hello", endpoint)
        assert run(programs / "oarlock", "get", "greeting", endpoint).strip() == "hello"
    assert "--from" in run(programs / "kubectl-raft", "restore", "--help")
    if extra == "operator":
        run(programs / "python", "-c", "import oarlock_operator.manager.main")
    run(programs / "pytest", "--level=quick", *(ROOT / "tests" / path for path in SENSITIVE_TESTS))
