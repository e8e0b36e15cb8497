"""What users import is in the wheel, and works without the checkout."""

from __future__ import annotations

import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from tests.support.dev_cluster import dev_cluster

ROOT = Path(__file__).parents[3]
STORED_FORMATS = ("golden", "unit/codec")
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


def build_wheel(directory: Path) -> Path:
    build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(directory)]
    subprocess.run(build, cwd=ROOT, check=True, capture_output=True)
    return next(directory.glob("*.whl"))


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
@pytest.mark.timeout(900)
def test_wheel_runs_a_cluster_with_the_newest_permitted_dependencies(tmp_path: Path) -> None:
    """Every other test uses the locked versions, but `pip install` gives users the newest ones."""

    def run(*command: str | Path) -> str:
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    programs = tmp_path / "venv/bin"
    run(sys.executable, "-m", "venv", programs.parent)
    run(programs / "pip", "install", f"{build_wheel(tmp_path)}[operator]")
    with dev_cluster(tmp_path, program=[str(programs / "oarlock")]) as cluster:
        endpoint = f"--endpoint=http://127.0.0.1:{cluster.port}"
        run(programs / "oarlock", "put", "greeting", "hello", endpoint)
        assert run(programs / "oarlock", "get", "greeting", endpoint).strip() == "hello"
    assert "--from" in run(programs / "kubectl-raft", "restore", "--help")
    run(programs / "python", "-c", "import oarlock_operator.manager.main")
    run(programs / "pip", "install", "pytest", "pytest-asyncio", "pytest-timeout", "pytest-xdist", "hypothesis")
    run(programs / "pytest", "--level=quick", *(ROOT / "tests" / path for path in STORED_FORMATS))
