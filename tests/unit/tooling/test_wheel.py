"""What users import is in the wheel, and works without the checkout."""

from __future__ import annotations

import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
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


@pytest.mark.slow
def test_wheel_contains_everything_that_users_import(tmp_path: Path) -> None:
    build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(tmp_path)]
    subprocess.run(build, cwd=ROOT, check=True, capture_output=True)
    site = tmp_path / "site"
    zipfile.ZipFile(next(tmp_path.glob("*.whl"))).extractall(site)
    about = {**os.environ, "PYTHONPATH": str(site)}
    done = subprocess.run([sys.executable, "-c", USE], cwd=tmp_path, env=about, capture_output=True, text=True)
    assert (done.stdout.strip(), done.stderr) == (str(site), "")
