"""Tests the overview API and `oarlock top` against real members."""

import asyncio
import datetime
import json
import os
import pathlib
import pty
import signal
import subprocess
import termios
from collections.abc import Callable
from typing import Any

import httpx
import pytest
from tests.support import releases
from tests.support.process_cluster import OARLOCK, MemberProcess, cluster, pause, resume

from oarlock.cli.dev.ca import DevCa
from oarlock.tls import client_context_from_file

PATIENCE_SECONDS = 90
HEALTHY = "Healthy: tolerates 1 failure"


async def overview_when(
    member: MemberProcess, condition: Callable[[Any], object], token: str = "", ca_file: pathlib.Path | None = None
) -> Any:
    """Follows the member's overview until the condition holds."""
    headers = {"authorization": f"Bearer {token}"} if token else {}
    overview: dict[str, Any] = {"time_ms": 0}
    try:
        async with (
            asyncio.timeout(PATIENCE_SECONDS),
            httpx.AsyncClient(trust_env=False, timeout=60, verify=client_context_from_file(ca_file)) as http,
        ):
            while True:
                url = f"{member.client_url}/v1/overview?after={overview['time_ms']}"
                response = await http.get(url, headers=headers)
                if response.status_code == 503:  # The member has not applied the entry that issued the token yet.
                    await asyncio.sleep(0.1)
                    continue
                overview = response.raise_for_status().json()
                if condition(overview):
                    return overview
    except TimeoutError:
        raise AssertionError(f"the last overview was {overview | {'samples': None}}") from None


def verdict(text: str) -> Callable[[Any], bool]:
    return lambda overview: text in overview["verdict"]["text"]


def detail(text: str) -> Callable[[Any], bool]:
    return lambda overview: any(text in problem["detail"] for problem in overview["problems"])


async def top(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [*OARLOCK, "top", *arguments]
    return await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=PATIENCE_SECONDS)


@pytest.mark.long
async def test_overview_names_each_failure_and_continues_without_a_quorum(tmp_path: pathlib.Path) -> None:
    async with cluster(tmp_path, "a", "b", "c") as running:
        a, b, c = running.members.values()
        token = (await running.http.post(f"{a.peer_url}/admin/access", json={"enabled": True})).json()["token"]
        (await running.http.post(f"{c.peer_url}/admin/snapshot")).raise_for_status()
        await overview_when(b, verdict(HEALTHY), token)
        events = await overview_when(b, lambda overview: "c took a snapshot" in str(overview["events"]), token)
        assert str(events["events"]).count("c became a voter") == 1

        pause(c)
        await overview_when(b, verdict("Degraded: c is unreachable; tolerates no failures"), token)
        await overview_when(b, detail("no response within"), token)
        resume(c)
        await overview_when(b, verdict(HEALTHY), token)

        a.kill()
        c.kill()
        alone = await overview_when(b, verdict(" s: 2 of 3 voters are unreachable"), token)
        assert (alone["leader"], alone["leaderless_seconds"] >= 1) == (None, True)
        assert [(one["reachable"], bool(one["version"])) for one in alone["members"]] == [
            (False, True),
            (True, True),
            (False, True),
        ]
        await overview_when(b, detail("the connection was refused"), token)

        shown = await top("-e", f"{a.client_url},{b.client_url}", "--token", token)
        assert shown.stdout.splitlines()[0].endswith(" s: 2 of 3 voters are unreachable"), shown.stderr
        anonymous = await top("-e", f"{a.client_url},{b.client_url}", "--json")
        assert (anonymous.returncode, json.loads(anonymous.stderr)["code"]) == (1, "unauthenticated")
        wrong = await running.http.get(f"{b.client_url}/v1/overview", headers={"authorization": "Bearer admin.x"})
        assert (wrong.status_code, wrong.json()["code"]) == (503, "no_leader")

        c.wipe()
        c.start()
        await overview_when(b, detail("its address now leads to a member with an empty data directory"), token)
        assert running.complaints() == []


@pytest.mark.long
async def test_top_prefers_a_current_member_to_a_removed_member(tmp_path: pathlib.Path) -> None:
    async with cluster(tmp_path, "a", "b") as running:
        a, b = running.members.values()
        await running.reconfigure("a")
        await overview_when(b, verdict("Removed: b no longer belongs to the cluster"))
        assert (await top("-e", b.client_url)).stdout.startswith("Removed: b")
        assert "as seen by a" in (await top("-e", f"{b.client_url},{a.client_url}")).stdout


@pytest.mark.long
async def test_overview_includes_members_of_the_previous_release(tmp_path: pathlib.Path) -> None:
    old = releases.python(releases.NEWEST, tmp_path / "old")
    async with cluster(tmp_path, "a", python=old) as running:
        running.python = (OARLOCK[0],)
        current = running.add("b")
        await running.reconfigure("a", "b")
        overview = await overview_when(current, verdict("Healthy: tolerates no failures with 2 voters"))
        assert len({member["version"] for member in overview["members"]}) == 2
        assert (await top("-e", running.members["a"].client_url)).stdout.startswith("Healthy")


@pytest.mark.long
async def test_top_in_a_terminal_marks_old_data_recovers_and_restores_the_terminal(tmp_path: pathlib.Path) -> None:
    async with cluster(tmp_path, "a") as running:
        member = running.members["a"]
        screen, terminal = pty.openpty()
        os.set_blocking(screen, False)
        settings = termios.tcgetattr(terminal)
        command, streams = [*OARLOCK, "top", "-e", member.client_url], dict.fromkeys(("stdin", "stdout"), terminal)
        # A shell gives each job its own process group. In an orphaned group, SIGTSTP would not stop the process.
        environment = os.environ | {"NO_COLOR": "1"}
        process = await asyncio.to_thread(subprocess.Popen, command, **streams, env=environment, process_group=0)

        async def shows(text: str) -> None:
            output = b""
            async with asyncio.timeout(PATIENCE_SECONDS):
                while text.encode() not in output:
                    try:
                        output += os.read(screen, 65536)
                    except BlockingIOError:
                        await asyncio.sleep(0.05)

        try:
            await shows("Healthy: tolerates no failures with 1 voter")
            member.kill()
            await shows("The last known status was:")
            member.start()
            await shows("\x1b[HHealthy")  # The verdict is the first line again.
            process.send_signal(signal.SIGTSTP)
            await shows("\x1b[?1049l")
            await asyncio.to_thread(os.waitid, os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
            assert termios.tcgetattr(terminal) == settings
            process.send_signal(signal.SIGCONT)
            await shows("\x1b[?1049h")
            os.write(screen, b"q")
            await shows("\x1b[?1049l")
            assert await asyncio.to_thread(process.wait, PATIENCE_SECONDS) == 0
            assert termios.tcgetattr(terminal) == settings
        finally:
            if process.returncode is None:
                process.kill()
                process.wait()
            os.close(screen)
            os.close(terminal)


async def test_top_exits_with_an_error_message_if_its_terminal_is_closed(tmp_path: pathlib.Path) -> None:
    """The terminal is not the process's controlling terminal, so the process receives no SIGHUP."""
    async with cluster(tmp_path, "a") as running:
        screen, terminal = pty.openpty()
        command = [*OARLOCK, "top", "-e", running.members["a"].client_url]
        process = await asyncio.create_subprocess_exec(
            *command, stdin=terminal, stdout=terminal, stderr=subprocess.PIPE
        )
        os.close(terminal)
        await asyncio.to_thread(os.read, screen, 1)
        os.close(screen)
        _, errors = await asyncio.wait_for(process.communicate(), PATIENCE_SECONDS)
        assert (process.returncode, b"Traceback" in errors) == (1, False), errors


async def test_overview_reaches_peers_over_tls_and_reports_their_certificates(tmp_path: pathlib.Path) -> None:
    files = DevCa(tmp_path, datetime.datetime.now(datetime.UTC)).issue("members", ["127.0.0.1"])
    options = [f"--tls-cert={files.certificate}", f"--tls-key={files.key}", f"--tls-ca={files.authority}"]
    async with cluster(tmp_path, "a", "b", options=options, ca_file=files.authority) as running:
        overview = await overview_when(running.members["b"], verdict("Healthy"), ca_file=files.authority)
        expires_at = datetime.datetime.fromisoformat((await running.status("a"))["certificate"]["expires_at"])
        assert [one["certificate_expires_ms"] for one in overview["members"]] == [expires_at.timestamp() * 1000] * 2
