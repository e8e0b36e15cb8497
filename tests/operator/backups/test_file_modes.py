"""The files of a backup on a PVC are readable by the Pod's fsGroup, but not by other users."""

import stat
import subprocess
import sys
from pathlib import Path

# The program's own task needs a cluster, a fixed port and /dev/termination-log, so one write replaces that task.
PROGRAM = """
import asyncio, pathlib, runpy, sys
from oarlock.object_store.folder import Folder

run, folder = asyncio.run, Folder(pathlib.Path(sys.argv[1]), "")
asyncio.run = lambda main: main.close() or run(folder.create("a.snapshot", b"data"))
runpy.run_module("oarlock_operator.backups", run_name="__main__")
"""


def test_job_writes_files_that_only_its_user_and_group_can_read(tmp_path: Path) -> None:
    directory = tmp_path / "demo/one"
    subprocess.run([sys.executable, "-c", PROGRAM, directory], check=True, umask=0o022)
    modes = [stat.S_IMODE(path.stat().st_mode) for path in (directory / "a.snapshot", directory, directory.parent)]
    assert modes == [0o640, 0o750, 0o750]
