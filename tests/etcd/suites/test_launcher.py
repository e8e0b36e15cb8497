"""Checks the launcher and the judgment of results, on which the other projects' suites rely."""

import asyncio
import contextlib
import dataclasses
import os
import signal
import subprocess
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import httpx
import pytest
from tests.etcd.suites import etcd_flags
from tests.etcd.suites.catalog import GoTest, Use
from tests.etcd.suites.runner import Outcome, loopback_address, problems
from tests.etcd.suites.supervisor import READY, Supervisor, supervising
from tests.support.waiting import async_wait_until

HOST = loopback_address()
URL = f"http://{HOST}:20000"


@dataclasses.dataclass
class Launched:
    launcher: asyncio.subprocess.Process
    member_id: int  # the process ID


@contextlib.asynccontextmanager
async def launched(supervisor: Supervisor, root: Path) -> AsyncIterator[Launched]:
    supervisor.install_launcher(root / "etcd")
    flags = ["-data-dir", root / "data", f"--listen-client-urls={URL}", f"--listen-peer-urls=http://{HOST}:20001"]
    launcher = await asyncio.create_subprocess_exec(root / "etcd", *flags, stdout=subprocess.PIPE)
    try:
        assert (await launcher.stdout.readline()).decode().strip() == READY, supervisor.errors
        (cluster,) = supervisor.clusters.values()
        yield Launched(launcher, cluster.members["default"].process.pid)
    finally:
        if launcher.returncode is None:
            launcher.kill()
        await launcher.wait()


def state(process_id: int) -> str:
    try:
        return Path(f"/proc/{process_id}/stat").read_text().rpartition(") ")[2][0]
    except FileNotFoundError, ProcessLookupError:
        return "gone"


until = partial(async_wait_until, seconds=60, interval=0.02)


async def test_signals_reach_the_member_and_a_restart_keeps_its_data(tmp_path: Path) -> None:
    async with supervising(tmp_path) as supervisor, httpx.AsyncClient(trust_env=False, timeout=20) as http:
        async with launched(supervisor, tmp_path) as first:
            put = await http.post(f"{URL}/v3/kv/put", json={"key": "YQ==", "value": "Yg=="})
            assert put.json()["header"]["revision"] == "2"
            os.kill(first.launcher.pid, signal.SIGSTOP)
            await until(lambda: state(first.member_id) == "T")
            os.kill(first.launcher.pid, signal.SIGCONT)
            await until(lambda: state(first.member_id) != "T")
            first.launcher.kill()
            await until(lambda: state(first.member_id) == "gone")
        async with launched(supervisor, tmp_path) as second:
            assert (await http.get(f"{URL}/v1/kv/a")).content == b"b"
            second.launcher.terminate()
            assert await second.launcher.wait() == 0
            assert state(second.member_id) == "gone"
    assert (supervisor.starts, supervisor.calls, supervisor.errors) == (2, {"Put": 1}, [])


async def test_no_member_or_launcher_outlives_a_test_that_fails(tmp_path: Path) -> None:
    async with contextlib.AsyncExitStack() as stack:
        with contextlib.suppress(InterruptedError):
            async with supervising(tmp_path) as supervisor:
                running = await stack.enter_async_context(launched(supervisor, tmp_path))
                raise InterruptedError
        assert state(running.member_id) == "gone"
        assert await running.launcher.wait() == 1


def test_flags_are_read_in_all_of_their_spellings() -> None:
    arguments = "--name B -data-dir=/d --strict-reconfig-check --listen-client-urls http://h:1"
    arguments += " -listen-peer-urls=http://h:2 --initial-cluster=a=http://g:2,B=http://h:2"
    flags = etcd_flags.parse([*arguments.split(), "--watch-progress-notify-interval=1m0.5s"])
    assert (flags.name, flags.directory, flags.host, flags.client_port, flags.peer_port) == ("b", Path("/d"), "h", 1, 2)
    assert (flags.member_names, flags.progress_ms) == (["a", "b"], 60_500)
    with pytest.raises(ValueError, match="supports only http://"):
        etcd_flags.parse(arguments.replace("http://h:1", "https://h:1").split())


PASSED = Outcome(0, "--- PASS: TestA (0.1s)\n    --- PASS: TestA/b (0.1s)\n", starts=1, calls=1)


@pytest.mark.parametrize(
    ("use", "change", "problem"),
    [
        (Use.SERVED, {"exit_status": 1}, "did not pass"),
        (Use.SERVED, {"output": "testing: warning: no tests to run\nPASS\n"}, "did not pass"),
        (Use.SERVED, {"output": PASSED.output.replace("PASS: TestA/b", "SKIP: TestA/b")}, "skipped tests differ"),
        (Use.SERVED, {"starts": 0}, "started 0 members"),
        (Use.SERVED, {"calls": 0}, "no member counted a call"),
        (Use.SERVED, {"faults": ("Traceback",)}, "Traceback"),
        (Use.WITHOUT_SERVER, {}, "started 1 members"),
    ],
)
def test_a_doubtful_result_is_not_a_pass(use: Use, change: dict[str, object], problem: str) -> None:
    assert problems(GoTest("package", "TestA"), PASSED) == []
    (found,) = problems(GoTest("package", "TestA", use), dataclasses.replace(PASSED, **change))
    assert problem in found
