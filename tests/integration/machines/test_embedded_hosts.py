"""Tests embedded members under real servers, and in programs that fork, exit or are interrupted."""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from examples.bank import Bank
from tests.integration.support.threaded_members import PATIENCE_SECONDS, TOKEN, configured, local_urls, until
from tests.support.clean_stops import has_stopped_cleanly
from tests.support.process_cluster import free_ports

ROOT = Path(__file__).resolve().parents[3]
ASGI_APP = "tests.integration.support.embedded_app:app"
WSGI_APP = "tests.integration.support.threaded_app:app"
PRELUDE = "from tests.integration.support.threaded_app import *\nimport sys, time\nbank.do(Bank.open, 'bob', 1)\n"


class Host:
    """One Python program, which may serve HTTP on `port`."""

    def __init__(self, home: Path) -> None:
        self.home, self.port, self.member_url = home, free_ports(1)[0], local_urls(1)[0]
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, *arguments: str, **variables: str) -> subprocess.Popen[bytes]:
        environment = {**os.environ, "HOME_DIR": str(self.home), "URL": self.member_url, **variables}
        with (self.home / "log").open("wb") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-u", *arguments],
                cwd=ROOT,
                env=environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
                # A test run in the background inherits an ignored SIGINT.
                preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
            )
        return self.process

    def gunicorn(self, *arguments: str, **variables: str) -> subprocess.Popen[bytes]:
        options = ("--bind", f"127.0.0.1:{self.port}", "--graceful-timeout", "600")
        return self.start("-m", "gunicorn", *options, *arguments, XDG_RUNTIME_DIR=str(self.home), **variables)

    def log(self) -> str:
        return (self.home / "log").read_text()

    def get(self, path: str = "/") -> str:
        try:
            return httpx.get(f"http://127.0.0.1:{self.port}{path}", timeout=PATIENCE_SECONDS, trust_env=False).text
        except httpx.TransportError:
            return ""

    def stopped_cleanly(self, name: str = "b") -> bool:
        return has_stopped_cleanly(self.home / name)


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    made = Host(tmp_path)
    yield made
    if made.process is not None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(made.process.pid, signal.SIGKILL)
        made.process.wait()


@pytest.mark.long
@pytest.mark.parametrize("server", ["reload", pytest.param("ctrl-c", marks=pytest.mark.slow), "gunicorn"])
def test_asgi_server_shuts_down_while_a_peer_is_connected(host: Host, server: str) -> None:
    urls = [host.member_url, f"http://127.0.0.1:{host.port}/x/y"]
    variables = {"URLS": ",".join(urls), "NUMBER": "1", "TOKEN": TOKEN}
    uvicorn = ("-m", "uvicorn", ASGI_APP, "--port", str(host.port))
    source = host.home / "sources" / "watched.py"
    source.parent.mkdir()
    source.write_text("")
    with configured(host.home, urls, machine=Bank).in_thread() as peer:
        if server == "gunicorn":
            process = host.gunicorn("--worker-class", "uvicorn.workers.UvicornWorker", ASGI_APP, **variables)
        else:
            options = ("--reload", "--reload-dir", str(source.parent)) if server == "reload" else ("--workers", "1")
            process = host.start(*uvicorn, *options, **variables)
        peer.do(Bank.open, "ann", 5)
        until(lambda: sum(one.voter for one in peer.members) == 2 and host.get("/balance/ann") == "5", host.log)
        if server == "reload":
            source.write_text("edited = True")
            until(lambda: host.log().count("Application startup complete") == 2, host.log)
            assert peer.do(Bank.open, "bob", 7) == 7
            until(lambda: host.get("/balance/bob") == "7", host.log)
        process.send_signal(signal.SIGTERM if server == "gunicorn" else signal.SIGINT)
        process.wait(PATIENCE_SECONDS)
        assert host.stopped_cleanly("b1"), host.log()


@pytest.mark.long
def test_gunicorn_replaces_its_worker_on_sighup(host: Host) -> None:
    process = host.gunicorn("--threads", "4", WSGI_APP, WAIT_SECONDS="60")
    until(lambda: host.get().endswith(" 5"), host.log)
    first = host.get()
    process.send_signal(signal.SIGHUP)
    until(lambda: (now := host.get()) != first and now.endswith(" 5"), host.log)
    process.terminate()
    assert process.wait(PATIENCE_SECONDS) == 0
    assert host.stopped_cleanly(), host.log()


def test_gunicorn_preload_gets_an_error_instead_of_hanging(host: Host) -> None:
    host.gunicorn("--preload", WSGI_APP)
    until(host.get, host.log)
    assert host.get().startswith("forked: ")
    assert "post_worker_init" in host.get()


def test_forked_children_do_not_disturb_the_member_or_keep_its_resources(host: Host) -> None:
    program = """
if (child := os.fork()) == 0:
    bank.stop()
    sys.exit(0)
assert os.waitpid(child, 0)[1] == 0
assert bank.do(Bank.open, "eve", 2) == 2
reading, writing = os.pipe()
if os.fork() == 0:
    os.write(writing, b"x")
    time.sleep(600)
os.read(reading, 1)
bank.stop()
again = Member(Bank, name="b", data_dir=Path(os.environ["HOME_DIR"], "b"), url=os.environ["URL"], timeout=60)
with again.in_thread() as bank:
    assert bank.query(Bank.total) == 3
"""
    assert host.start("-W", "ignore", "-c", PRELUDE + program).wait(PATIENCE_SECONDS) == 0, host.log()
    assert host.log() == ""


def test_member_stops_cleanly_when_the_program_exits(host: Host) -> None:
    assert host.start("-c", PRELUDE).wait(PATIENCE_SECONDS) == 0, host.log()
    assert (host.stopped_cleanly(), host.log()) == (True, "")


def test_ctrl_c_interrupts_a_call_and_stops_the_member(host: Host) -> None:
    process = host.start("-c", PRELUDE + "print('running')\nwhile True: bank.do(Bank.transfer, 'bob', 'bob', 1)")
    until(lambda: "running" in host.log(), host.log)
    process.send_signal(signal.SIGINT)
    assert process.wait(PATIENCE_SECONDS) != 0
    assert host.stopped_cleanly(), host.log()
    assert host.log().endswith("KeyboardInterrupt\n")
