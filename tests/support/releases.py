"""Lists the released commits, whose data and Kubernetes objects every later version must open.

Only members of `NEWEST` form a cluster with the current sources. Add each new release at the end of `RELEASED`, and
record its data with `tests/golden/releases/record.py`. A test that depends on the behavior of one release must name
that release instead of `NEWEST`.
"""

import functools
import os
import pathlib
import subprocess
import sys
import tempfile

import pytest
from tools.programs import python_packages

ROOT = pathlib.Path(__file__).resolve().parents[2]
V0_2_0, V0_3_0, V0_4_0, V0_5_0, V0_6_0 = "c3a9aec", "1fb3915a", "4b0eadbd", "c2b4f881", "0fefe73e"
V0_7_0 = "e2653ef1"
RELEASED = ("bc21fff", "4ac693a", "9ec53cf", V0_2_0, V0_3_0, V0_4_0, V0_5_0, V0_6_0, V0_7_0)
NEWEST = RELEASED[-1]


def since(commit: str) -> tuple[str, ...]:
    """Returns that release and all later releases."""
    return RELEASED[RELEASED.index(commit) :]


def extract(commit: str, directory: pathlib.Path, *paths: str) -> None:
    """Extracts `paths` of a release into `directory`. Skips the test if Git or the commit is unavailable."""
    try:
        done = subprocess.run(["git", "archive", commit, *paths], cwd=ROOT, capture_output=True)
    except FileNotFoundError:
        pytest.skip("needs git to extract the released sources")
    if done.returncode:
        pytest.skip(f"needs the commit {commit}, which is missing from this checkout; use a full Git clone")
    directory.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x", "-C", directory], input=done.stdout, check=True)


@functools.cache
def packages() -> pathlib.Path:
    """Returns a directory with the member's dependencies in the versions that `NEWEST` has locked.

    The current versions exceed that release's upper bounds. Its lmdb has to be compiled, which needs a C compiler.
    """
    with tempfile.TemporaryDirectory() as directory:
        extract(NEWEST, pathlib.Path(directory), "requirements/node.txt")
        return python_packages.install(pathlib.Path(directory, "requirements/node.txt"))


def python(commit: str, directory: pathlib.Path) -> list[str]:
    """Extracts a release into `directory`, and returns the command that runs Python with its sources."""
    extract(commit, directory, "node", "operator")
    paths = [directory / "node", directory / "operator", packages()]
    if commit in RELEASED and commit not in since(V0_3_0):
        paths.append(ROOT / "tests/support/early_releases")
    sources = os.pathsep.join([*map(str, paths), os.environ.get("PYTHONPATH", "")])
    command = ["env", f"PYTHONPATH={sources}", sys.executable]
    where = [*command, "-c", "import oarlock, oarlock_operator; print(oarlock.__file__, oarlock_operator.__file__)"]
    done = subprocess.run(where, capture_output=True, text=True, check=True).stdout
    assert done.count(str(directory)) == 2, (
        f"Python must import release {commit} from {directory}, but it imported {done}"
    )
    return command


if __name__ == "__main__":
    print(packages())
