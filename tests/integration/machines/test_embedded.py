"""Members inside other programs, under plain uvicorn, at a path of their own."""

import asyncio
import contextlib
import gc
import logging
import os
import pathlib
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, MutableMapping
from typing import Any

import httpx
import pytest
import structlog
from examples.bank import Bank
from examples.counter import Counter
from tests.integration.support.threaded_members import Tally, configured, local_urls
from tests.support.mounted_member import served
from tests.support.process_cluster import OARLOCK, free_ports
from tests.support.waiting import wait_until

import oarlock
from oarlock import Member
from oarlock.embedded.host_server import WATCH_SECONDS
from oarlock.runtime.memory_sizes import tuning_for

ROOT = pathlib.Path(__file__).resolve().parents[3]
PATIENCE_SECONDS = 60.0
TOKEN = "a-secret-of-all-members"


class Programs:
    """Up to three programs with a member each, ended with the test."""

    def __init__(self, home: pathlib.Path) -> None:
        self.home = home
        self.ports = free_ports(3)
        self.urls = [f"http://127.0.0.1:{port}/x/y" for port in self.ports]
        self.running: dict[int, subprocess.Popen[bytes]] = {}
        self.http = httpx.Client(timeout=20, trust_env=False)

    def start(self, number: int, *options: str, token: str = TOKEN) -> subprocess.Popen[bytes]:
        about = {"URLS": ",".join(self.urls), "NUMBER": str(number), "HOME_DIR": str(self.home), "TOKEN": token}
        command = [
            sys.executable,
            "-m",
            "uvicorn",
            "tests.integration.support.embedded_app:app",
            "--port",
            str(self.ports[number]),
        ]
        with self.log(number).open("ab") as log:
            process = subprocess.Popen(
                [*command, *options],
                cwd=ROOT,
                env={**os.environ, **about},
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.running[number] = process
        return process

    def log(self, number: int) -> pathlib.Path:
        return self.home / f"b{number}.log"

    def ask(self, number: int, method: str, path: str) -> Any:
        response = self.http.request(method, f"http://127.0.0.1:{self.ports[number]}{path}")
        return response.json() if response.status_code == 200 else (response.status_code, response.json()["code"])

    def until(self, true: Callable[[], object], what: str) -> None:
        wait_until(
            true,
            lambda: what + "".join(self.log(n).read_text()[-3000:] for n in self.running),
            seconds=PATIENCE_SECONDS,
            ignore=(httpx.HTTPError,),
        )

    def voters(self, number: int) -> list[str]:
        return sorted(one[0].partition("-")[0] for one in self.ask(number, "GET", "/members") if one[2])

    def leader(self, number: int) -> int:
        return next(self.urls.index(one[1]) for one in self.ask(number, "GET", "/members") if one[3])


@pytest.fixture
def programs(tmp_path: pathlib.Path) -> Iterator[Programs]:
    made = Programs(tmp_path)
    try:
        yield made
    finally:
        for process in made.running.values():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # with the processes that uvicorn has started
            process.wait()
        made.http.close()


@pytest.mark.slow
def test_members_embedded_in_three_programs_form_a_cluster(programs: Programs) -> None:
    for number in range(3):
        programs.start(number)
    programs.until(lambda: programs.voters(2) == ["b0", "b1", "b2"], "three voters")
    assert programs.ask(1, "POST", "/open?who=ann&amount=5") == 5
    assert programs.ask(2, "POST", "/open?who=ann&amount=5") == (409, "account_exists")
    assert [programs.ask(0, "POST", "/once/k?who=bob&amount=7") for _ in range(2)] == [7, 7]
    assert [programs.ask(n, "GET", "/balance/bob") for n in range(3)] == [7, 7, 7]
    assert "do not `await` there" in programs.ask(0, "GET", "/late")

    (programs.home / "token").write_text(TOKEN)
    about = {**os.environ, "OARLOCK_TOKEN_FILE": str(programs.home / "token")}
    listed = subprocess.run(
        [*OARLOCK, "member", "list", "--peer", programs.urls[1]], env=about, capture_output=True, text=True, timeout=60
    )
    assert listed.returncode == 0, listed.stderr
    assert listed.stdout.count("/x/y") >= 3

    before = programs.leader(0)
    assert programs.ask(before, "POST", "/transfer") is None
    programs.until(lambda: programs.leader(before) != before, "another leads")

    # It hands the leadership over while its server waits for the open streams: no election.
    leader = programs.leader(0)
    other = (leader + 1) % 3
    with programs.http.stream("GET", f"http://127.0.0.1:{programs.ports[other]}/events") as stream:
        lines = stream.iter_lines()
        programs.running[leader].send_signal(signal.SIGTERM)
        assert programs.running.pop(leader).wait(10) in (0, -signal.SIGTERM)
        leaders = (line for line in lines if line.startswith("LeaderChanged") and "None" not in line)
        assert f"b{leader}-" in next(leaders)
        assert f"b{leader}-" not in next(leaders)
    assert programs.ask(other, "POST", "/open?who=eve&amount=1") == 1

    programs.start(leader)
    programs.until(lambda: programs.ask(leader, "GET", "/balance/eve") == 1, "the one that came back has all")
    third = (leader + 2) % 3
    assert programs.ask(third, "POST", "/leave") is None
    programs.until(lambda: len(programs.voters(other)) == 2, "one has left")


@pytest.mark.long
def test_wrong_token_and_second_worker_process_are_reported(programs: Programs) -> None:
    programs.start(0)
    programs.start(1)
    programs.start(2, token="another")
    programs.until(lambda: "rejected the token" in programs.log(2).read_text(), "the token")
    programs.running.pop(2).kill()
    programs.running.pop(0).kill()
    second = programs.start(0, "--workers", "2")
    programs.until(lambda: "--workers 1" in programs.log(0).read_text(), "one process")
    second.terminate()


async def test_embedded_member_does_not_change_gc_signal_or_logging_settings(tmp_path: pathlib.Path) -> None:
    def settings() -> object:
        signals = [signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)]
        return gc.get_threshold(), gc.get_freeze_count(), signals, logging.root.handlers[:], structlog.is_configured()

    gc.unfreeze()  # If an earlier test has frozen objects, their count decreases whenever one of them is freed.
    before = settings()
    url = f"http://127.0.0.1:{free_ports(1)[0]}"
    async with Member(Bank, name="b", data_dir=tmp_path / "b", url=url).lifespan():
        assert settings() == before
    assert settings() == before


async def test_data_of_another_state_machine_and_invalid_usage_are_rejected(tmp_path: pathlib.Path) -> None:
    url = f"http://127.0.0.1:{free_ports(1)[0]}"
    first = Member(Bank, name="b", data_dir=tmp_path / "b", url=url)
    async with first.lifespan():
        assert first._runner.node is not None
        while first._runner.node.status().state != "Idle":  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        await first._runner.node.bootstrap("r", "bank", 1)  # nobody serves its URL here
        first._runner.joined = True
        assert await first.do(Bank.open, "ann", 1) == 1
    second = Member(Counter, name="b", data_dir=tmp_path / "b", url=url)
    async with second.lifespan():
        async for event in second.events():
            if "Outdated" in str(event):
                assert "belongs to the state machine 'Bank'" in str(event)
                break
    with pytest.raises(ValueError, match="pass the same token"):
        Member(Bank, name="b", data_dir=tmp_path, url="http://10.0.0.1:8000")
    with pytest.raises(oarlock.Error, match="has not been started"):
        await Member(Bank, name="b", data_dir=tmp_path, url=url).do(Bank.open, "ann", 1)


@pytest.mark.parametrize(("limit_mib", "budget_mib"), [(300, 100), (9000, 512)])
def test_member_follows_the_memory_limit(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, limit_mib: int, budget_mib: int
) -> None:
    monkeypatch.setattr("oarlock.embedded.member.memory_limit_bytes", lambda: limit_mib << 20)
    settings = Member(Bank, name="b", data_dir=tmp_path, url="http://127.0.0.1:8000")._runner.settings
    assert (settings.memory_limit_bytes, settings.request_memory_bytes) == (limit_mib << 20, budget_mib << 20)
    assert settings.tuning == tuning_for(limit_mib << 20)


async def test_stopped_member_releases_its_directory_and_threads(tmp_path: pathlib.Path) -> None:
    """Whether its start was cancelled, or two asked it to stop: the next one finds its directory free."""

    def member() -> Member[Bank]:
        urls = [f"http://127.0.0.1:{port}" for port in free_ports(2)]
        return Member(Bank, name="b", data_dir=tmp_path / "b", url=urls[0], join=urls[::-1])

    for turns in range(4):
        starting = asyncio.create_task(member().start())
        for _ in range(turns):
            await asyncio.sleep(0)
        starting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await starting
    threads = threading.active_count()
    for _ in range(2):
        one = member()
        await one.start()
        started_at = time.monotonic()
        await asyncio.gather(one.stop(), one.stop())
        assert time.monotonic() - started_at < 5
    await asyncio.sleep(1.2)  # a thread looks once a second whether it is needed
    assert not [thread for thread in threading.enumerate() if thread.name == "commands"], threads
    with pytest.raises(ValueError, match="idempotency key"):
        member().once(5)  # type: ignore[arg-type]


async def test_member_stops_if_its_server_closes_right_after_startup(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may have been told to terminate before the member ever looked whether its port is open."""
    monkeypatch.setattr("oarlock.embedded.host_server.DRAIN_SECONDS", 0.1)
    url = f"http://127.0.0.1:{free_ports(1)[0]}"  # closed
    member = Member(Bank, name="b", data_dir=tmp_path / "b", url=url)

    async def receive() -> dict[str, Any]:
        return {"type": "http.disconnect"}

    async def send(message: MutableMapping[str, Any]) -> None:
        pass

    async with member.lifespan():
        assert member._runner.node is not None
        await asyncio.sleep(2 * WATCH_SECONDS)
        assert not member._runner.node.stopping, "the port opens after the member has started"
        await member.asgi({"type": "http", "method": "GET", "path": "/x", "headers": []}, receive, send)
        async with asyncio.timeout(PATIENCE_SECONDS):
            while not member._runner.node.stopping:  # noqa: ASYNC110
                await asyncio.sleep(0.01)


async def test_parameter_names_do_not_collide_with_the_names_of_member(tmp_path: pathlib.Path) -> None:
    urls = local_urls(1, "/raft")
    member = configured(tmp_path, urls)
    async with served(member, urls[0]):
        await member.ready()
        assert await member.do(Tally.echo, key="a", command="b", query="c") == "abc"
        assert await member.once("k").do(Tally.echo, key="a", command="b") == "ab"
        assert await member.do(command=Tally.add, amount=1) == 1
        assert await member.once("l").do(command=Tally.add, amount=1) == 2
        assert await member.query(Tally.joined, key="a", query="b", command="c", stale="d") == "abcd"
        assert await member.query(Tally.current) == 2


async def test_member_keeps_running_when_a_different_server_in_the_process_stops(tmp_path: pathlib.Path) -> None:
    urls = local_urls(2, "/raft")
    first, second = (configured(tmp_path / str(number), [url]) for number, url in enumerate(urls))
    async with served(first, urls[0]):
        async with served(second, urls[1]):
            await asyncio.gather(first.ready(), second.ready())
        await asyncio.sleep(2 * WATCH_SECONDS)
        assert await first.do(Tally.add, 1) == 1


async def test_ready_raises_if_the_member_is_mounted_at_the_wrong_path(tmp_path: pathlib.Path) -> None:
    urls = local_urls(1, "/elsewhere")
    member = configured(tmp_path, urls, timeout=0.2)
    async with served(member, urls[0]), asyncio.timeout(PATIENCE_SECONDS):
        with pytest.raises(oarlock.Error, match="not served at its own `url`"):
            await member.ready()


async def test_ready_raises_if_the_start_fails(tmp_path: pathlib.Path) -> None:
    (tmp_path / "m0").write_text("This file is in the place of the data directory.")
    member = configured(tmp_path, local_urls(1))
    waiting = asyncio.create_task(member.ready())
    for step in (member.start(), asyncio.wait_for(waiting, PATIENCE_SECONDS)):
        with pytest.raises(oarlock.Error, match="cannot be used") as error:
            await step
        assert error.value.code == "data_directory"
