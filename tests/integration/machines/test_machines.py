"""Users' machines with mistakes, on real members; and `oarlock dev --reload`."""

import asyncio
import json
import pathlib
import subprocess
import sys
import time

import httpx
import pytest
from tests.support import releases
from tests.support.process_cluster import OARLOCK, ProcessCluster, cluster, free_ports

SUPPORT = pathlib.Path(__file__).parents[1] / "support"
PATIENCE_SECONDS = 60.0


async def reason(running: ProcessCluster, name: str, state: str) -> str:
    """Returns the reason that a member reports in that state, once it has opened its data."""
    async with asyncio.timeout(PATIENCE_SECONDS):
        while True:
            status = (await running.statuses()).get(name, {})
            if status.get("state") == state and status["reason"] != "reading the snapshot and the log":
                break
            await asyncio.sleep(0.05)
    reason: str = status["reason"]
    return reason


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """The command that runs the last release in which every member executes every command."""
    return releases.python("c3a9aec", tmp_path_factory.mktemp("released"))


@pytest.mark.slow
async def test_command_that_never_returns_can_be_skipped(tmp_path: pathlib.Path, released: list[str]) -> None:
    machine = ("--machine", f"{SUPPORT / 'buggy_machines.py'}:Endless")
    async with cluster(tmp_path, "a", options=machine, python=released) as running:
        member = running.members["a"]
        commands = f"{member.client_url}/v1/commands"
        assert (await running.http.post(f"{commands}/add")).json()["result"] == 1
        with pytest.raises(httpx.TimeoutException):
            await running.http.post(f"{commands}/spin", timeout=1)
        member.kill()
        member.python = [sys.executable]
        member.start()  # This version replays the call that the release has logged.
        end = time.monotonic() + PATIENCE_SECONDS
        while not (events := [line for line in member.log_lines() if line["event"] == "command_stuck"]):
            assert time.monotonic() < end
            await asyncio.sleep(0.2)
        assert (events[0]["command"], events[0]["index"]) == ("spin", 2)
        member.kill()
        member.start()
        assert "--skip 2" in await reason(running, "a", "Replaying")
        member.kill()
        member.options = [*machine, "--skip", "2"]
        member.start()
        await running.participating("a")
        assert (await running.http.post(f"{commands}/add")).json()["result"] == 2


@pytest.mark.long
def test_dev_restarts_its_members_when_the_file_changes(tmp_path: pathlib.Path) -> None:
    file, log, port = tmp_path / "word.py", tmp_path / "log", free_ports(1)[0]
    text = (
        "from oarlock import Machine, query\nclass Word(Machine):\n    @query\n    def say(self) -> str: return 'one'\n"
    )
    file.write_text(text)
    command = [*OARLOCK, "dev", "--machine", f"{file}:Word", "--reload", "--port", str(port)]
    with log.open("wb") as out:
        process = subprocess.Popen(command, stdout=out, stderr=out)
    try:
        for word in ("one", "two"):
            file.write_text(text.replace("one", word))
            end = time.monotonic() + PATIENCE_SECONDS
            results: list[str] = []
            while results != 3 * [word]:
                assert time.monotonic() < end, f"{results}\n{log.read_text()}"
                results = [_query_result(port + 10 * number) for number in range(3)]
                time.sleep(0.1)
    finally:
        process.terminate()
        assert process.wait(40) == 0


def _query_result(port: int) -> str:
    try:
        return str(httpx.get(f"http://127.0.0.1:{port}/v1/queries/say", trust_env=False).json().get("result"))
    except httpx.HTTPError, json.JSONDecodeError:
        return ""
