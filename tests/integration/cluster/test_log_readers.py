"""A member, the operator and `oarlock dev` whose output nobody reads: they work on, and end when they should.

The reader is the test itself, at the other end of a named pipe that stands where a log file would.
"""

import asyncio
import contextlib
import http.server
import json
import os
import pathlib
import re
import resource
import subprocess
import sys
import threading
import time

import httpx
import pytest
from tests.support.process_cluster import OARLOCK, cluster, free_ports

from oarlock.cli.output import USAGE

LAST_WORDS = """
import os, sys, threading, warnings
from oarlock.base import stdio
stdio.FLUSH_SECONDS = 60
stdio.write_in_background()
{}
"""


class Reader:
    """A pipe at `path` that is full already: nothing more is taken until `all` reads it."""

    def __init__(self, path: pathlib.Path) -> None:
        os.mkfifo(path)
        self._reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        self.writer = os.open(path, os.O_WRONLY | os.O_NONBLOCK)
        with contextlib.suppress(BlockingIOError):
            while True:
                os.write(self.writer, b"\n")
        os.set_blocking(self.writer, True)

    def leave(self) -> None:
        os.close(self._reader)
        os.close(self.writer)

    def all(self) -> str:
        """Reads until no process is left that writes."""
        os.close(self.writer)
        os.set_blocking(self._reader, True)
        with open(self._reader, "rb") as reader:
            return reader.read().decode().strip()


async def test_a_member_works_whether_the_reader_of_its_log_is_stuck_or_gone(tmp_path: pathlib.Path) -> None:
    reader = Reader(tmp_path / "a.log")
    async with cluster(tmp_path, "a") as running:
        member = running.members["a"]
        for name, work in (("stuck", lambda: None), ("gone", reader.leave)):
            work()
            assert (await running.http.put(f"{member.client_url}/v1/kv/{name}", content=b"1")).status_code == 201
            assert (await running.http.post(f"{member.peer_url}/admin/snapshot")).status_code == 200
        metrics = (await running.http.get(f"{member.ops_url}/metrics")).text
        dropped = re.search(r"^oarlock_log_lines_dropped_total (\S+)$", metrics, re.M)
        assert dropped is not None
        assert float(dropped[1]) > 2
        assert await asyncio.to_thread(member.stop) == 0


@pytest.mark.parametrize("read", [True, False])
async def test_member_exits_with_70_and_logs_the_cause_when_its_disk_fails(tmp_path: pathlib.Path, read: bool) -> None:
    reader = Reader(tmp_path / "a.log")
    async with cluster(tmp_path, "a") as running:
        member = running.members["a"]
        resource.prlimit(
            member.process.pid, resource.RLIMIT_FSIZE, (0, resource.RLIM_INFINITY)
        )  # each write gets EFBIG
        output = asyncio.create_task(asyncio.to_thread(reader.all)) if read else None
        with contextlib.suppress(httpx.TransportError):
            await running.http.put(f"{member.client_url}/v1/kv/a", content=b"1")
        assert await asyncio.to_thread(member.process.wait, 20) == 70
        if output is not None:
            assert json.loads((await output).splitlines()[-1])["event"] == "fatal"


@pytest.mark.parametrize(
    "ending",
    [
        "raise ValueError('why')",
        "sys.exit('why')",
        "warnings.warn('why')",
        "threading.Thread(target=lambda: 1 / 0, name='why').start()",
        "print('why', file=sys.stderr); stdio.flush(); os._exit(1)",
    ],
)
def test_exiting_process_waits_until_its_last_log_lines_are_read(tmp_path: pathlib.Path, ending: str) -> None:
    reader = Reader(tmp_path / "log")
    process = subprocess.Popen([sys.executable, "-c", LAST_WORDS.format(ending)], stderr=reader.writer)
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(0.5)
    assert "why" in reader.all()
    process.wait()


@pytest.mark.long
def test_the_operator_works_while_the_reader_of_its_log_is_stuck(tmp_path: pathlib.Path) -> None:
    """It asks a server without its resource again and again, and says so at first."""
    asked = threading.Semaphore(0)

    class Nothing(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            asked.release()
            self.send_error(404)

        def log_message(self, *_: object) -> None:
            pass

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Nothing)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.server_port}"
    configuration = {
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": url}}],
        "users": [{"name": "test", "user": {}}],
    }
    (tmp_path / "kubeconfig").write_text(json.dumps(configuration))
    reader = Reader(tmp_path / "log")
    (port,) = free_ports(1)
    variables = {"KUBECONFIG": str(tmp_path / "kubeconfig"), "OARLOCK_OPERATOR_HOST": "127.0.0.1"}
    process = _operator(reader, **variables, OARLOCK_OPERATOR_PORT=str(port))
    try:
        assert all(asked.acquire(timeout=30) for _ in range(3))
        reader.leave()
        assert asked.acquire(timeout=30)
        metrics = httpx.get(f"http://127.0.0.1:{port}/metrics", trust_env=False).text
        assert re.search(r"^oarlock_operator_log_lines_dropped_total [1-9]", metrics, re.M)
    finally:
        process.kill()
        process.wait()
        server.shutdown()
        server.server_close()


def test_operator_with_an_invalid_setting_exits_even_if_its_log_is_not_read(tmp_path: pathlib.Path) -> None:
    process = _operator(Reader(tmp_path / "log"), OARLOCK_OPERATOR_PORT="none")
    assert process.wait(30) == USAGE


def _operator(reader: Reader, **environment: str) -> subprocess.Popen[bytes]:
    command = [sys.executable, "-m", "oarlock_operator"]
    return subprocess.Popen(command, stdout=reader.writer, stderr=reader.writer, env=os.environ | environment)


@pytest.mark.long
def test_dev_exits_even_if_its_output_is_not_read(tmp_path: pathlib.Path) -> None:
    (port,) = free_ports(1)
    reader = Reader(tmp_path / "log")
    command = [*OARLOCK, "dev", "--members", "1", "--port", str(port)]
    process = subprocess.Popen(command, stdout=reader.writer, stderr=reader.writer, stdin=subprocess.DEVNULL)
    try:
        written = 0
        while written != 201:
            assert process.poll() is None
            time.sleep(0.05)
            with contextlib.suppress(httpx.TransportError):
                written = httpx.put(f"http://127.0.0.1:{port}/v1/kv/a", content=b"1", trust_env=False).status_code
        process.terminate()
        assert process.wait(30) == 0
    finally:
        process.kill()
        process.wait()
