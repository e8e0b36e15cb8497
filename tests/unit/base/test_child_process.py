"""Tests that the child processes run wherever their parent runs, and that they do not outlive it."""

import asyncio
import hashlib
import os
import signal
import subprocess
import sys

import pytest
from tests.support.backup_files import intact_backup

from oarlock.archive.writing.bases import prepare_base
from oarlock.base import child_process
from oarlock.etcd_snapshot.export_process import running_export

FORBID_NICE = "import os\ndef nice(_): raise PermissionError(1, 'forbidden')\nos.nice = nice\n"


@pytest.fixture(params=["forbids nice", "changed sys.path"])
def unusual_host(request, tmp_path, monkeypatch):
    if request.param == "forbids nice":
        (tmp_path / "sitecustomize.py").write_text(FORBID_NICE)
        monkeypatch.setenv("PYTHONPATH", str(tmp_path))
        monkeypatch.syspath_prepend(tmp_path)
    else:  # The interpreter outside the virtual environment finds Oarlock only through this process's `sys.path`.
        monkeypatch.delenv("PYTHONPATH", raising=False)
        monkeypatch.setattr(sys, "executable", os.path.realpath(sys.executable))


@pytest.fixture
def program(tmp_path, monkeypatch):
    def write(body: str) -> str:
        (tmp_path / "program.py").write_text(f"import os, sys, time\ndef main(): {body}")
        monkeypatch.syspath_prepend(tmp_path)
        return "program"

    return write


@pytest.fixture
def backup(tmp_path):
    (path := tmp_path / "backup").write_bytes(intact_backup())
    return path


@pytest.mark.slow
async def test_snapshot_is_exported_on_an_unusual_host(unusual_host, backup) -> None:
    with backup.open("rb") as file:
        async with running_export(file, hashlib.sha256(intact_backup()).hexdigest()) as export:
            assert b"balance=1000" in await export.read((await export.header()).size_bytes)


@pytest.mark.slow
async def test_base_is_packed_on_an_unusual_host(unusual_host, backup) -> None:
    base = await prepare_base("http://member", backup, 1000, ())
    assert (base.revision, base.size) == (1, backup.stat().st_size)


async def test_child_gets_its_arguments_and_variables_and_leaves_no_descriptor(program) -> None:
    module, descriptors = program("print(*sys.argv[1:], os.environ['GIVEN']); 1 / 0"), os.listdir("/dev/fd")
    status, output, errors = await child_process.run(module, "-c", 7, variables={"GIVEN": "value"})
    assert output == b"-c 7 value\n"
    assert child_process.describe_exit(status, errors) == "ended with exit code 1: ZeroDivisionError: division by zero"
    assert len(os.listdir("/dev/fd")) <= len(descriptors)


async def test_child_lowers_its_priority(program, tmp_path) -> None:
    # The call is recorded, because it has no effect if the tests already have the lowest priority.
    (tmp_path / "sitecustomize.py").write_text("import os\nos.nice = print")
    assert (await child_process.run(program("pass"), niceness=5)).output == b"5\n"


async def test_cancellation_kills_and_reaps_the_child(program, tmp_path) -> None:
    os.mkfifo(fifo := tmp_path / "pid")
    module = program("print(os.getpid(), file=open(sys.argv[1], 'w')); time.sleep(60)")
    task = asyncio.create_task(child_process.run(module, fifo))
    pid = int(await asyncio.to_thread(fifo.read_text))
    task.cancel()
    await asyncio.wait([task], timeout=30)
    assert task.cancelled()
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


@pytest.mark.slow
@pytest.mark.parametrize("preparation", ["pass", "os.close(0)"], ids=["ordinary parent", "closed stdin"])
def test_child_runs_until_its_parent_is_killed(program, preparation) -> None:
    module = program("time.sleep(0.1); print('running', flush=True); time.sleep(60)")
    body = f"{preparation}; child_process.start({module!r}, stdin=subprocess.DEVNULL).wait()"
    command = [sys.executable, "-c", f"import os, subprocess; from oarlock.base import child_process; {body}"]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment) as parent:
        line = parent.stdout.readline()
        parent.send_signal(signal.SIGKILL)
        parent.communicate(timeout=30)  # The output ends only when the child has exited too.
    assert line == b"running\n"
