"""Runs the example of docs/machines/embed.md, and tests the TLS, the health check and the errors of a deployment."""

import asyncio
import contextlib
import datetime
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest
from tests.integration.support.threaded_members import (
    PATIENCE_SECONDS,
    Tally,
    cluster,
    configured,
    local_urls,
    paused,
    until,
)
from tests.support import manual
from tests.support.mounted_member import served
from tests.support.process_cluster import free_ports
from tests.support.waiting import async_wait_until

from oarlock import Error, Member
from oarlock.embedded import discovery
from oarlock.tls import ca

pytestmark = pytest.mark.slow

FASTAPI = "Run in FastAPI or another ASGI application"


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(discovery, "PAUSE_SECONDS", 0.05)


def sections(edition: manual.Edition) -> dict[str, str]:
    return manual.sections(edition.page("machines/embed.md"))


def run_example(edition: manual.Edition, directory: Path, script: str) -> str:
    """Saves the page's modules without any change, and returns the output of a shell script that uses them."""
    shutil.copy(edition.root / "examples/bank.py", directory)
    for module, title in {"cluster": "Configure the member", "app": FASTAPI, "test_app": "Test the routes"}.items():
        (directory / f"{module}.py").write_text(manual.code_blocks(sections(edition)[title], "python")[0])
    environment = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "UVICORN_ACCESS_LOG": "false"}
    environment["PYTHONPATH"] = str(manual.DOCS.parent / "node")
    with subprocess.Popen(
        ["bash", "-ec", script], cwd=directory, env=environment, stdout=subprocess.PIPE, start_new_session=True
    ) as shell:
        try:
            output = shell.communicate(timeout=3 * PATIENCE_SECONDS)[0].decode()
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    assert shell.returncode == 0, output
    return output


def test_the_example_runs_as_three_processes(tmp_path: Path, edition: manual.Edition) -> None:
    (script,), ports = manual.code_blocks(sections(edition)[FASTAPI], "sh"), free_ports(3)
    script = re.sub("800([123])", lambda match: str(ports[int(match[1]) - 1]), script)
    (stop,) = re.findall("`(kill .*?)`", sections(edition)[FASTAPI])
    assert run_example(edition, tmp_path, f"{script}{stop}; wait") == '"ready"' * 3 + "100" * 2


def test_the_tests_of_the_example_pass_without_touching_its_data(tmp_path: Path, edition: manual.Edition) -> None:
    script = f"BANK_URLS={','.join(local_urls(3))} BANK_DATA=data PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 pytest"
    assert "2 passed" in run_example(edition, tmp_path, script)
    assert not (tmp_path / "data").exists()


def test_readiness_needs_a_majority_and_returns_after_an_outage(tmp_path: Path) -> None:
    def reason(member) -> str:
        with pytest.raises(Error, match="not ready after 0 s") as caught:
            member.ready(0)
        return str(caught.value)

    with cluster(tmp_path, 3) as (leader, second, third):
        urls = [peer.url for peer in sorted(leader.members)]
        second_url = second._runner.settings.peer_url
        third.stop()
        for member in (leader, second):
            member.ready(PATIENCE_SECONDS)
        until(lambda: second.ready(0) is None, ignore=(Error,))  # A program may poll without waiting.
        leader.do(Tally.add, 1)
        with paused(second):  # The leader has not noticed anything yet.
            reason(leader)
        second.stop()
        until(lambda: second_url in reason(leader))
        restarted = configured(tmp_path, urls, urls.index(third._runner.settings.peer_url))
        with restarted.in_thread() as third:
            asyncio.run(restarted.ready(PATIENCE_SECONDS))  # A different event loop may wait, too.
            with third.read(stale=True) as tally:
                assert tally.current() == 1
            leader.ready(PATIENCE_SECONDS)


async def wait_for_reason(member: Member[Tally], pattern: str) -> None:
    async def has_reason() -> object:
        with pytest.raises(Error) as caught:
            await member.ready(0)
        return re.search(pattern, str(caught.value))

    await async_wait_until(has_reason, pattern)
    with pytest.raises(Error, match=pattern):
        await member.query(Tally.current)


@pytest.mark.parametrize(("grace_seconds", "warnings"), [(0, 1), (PATIENCE_SECONDS, 0)])
async def test_a_wrong_port_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, grace_seconds: float, warnings: int
) -> None:
    monkeypatch.setattr(discovery, "MISSING_SECONDS", grace_seconds)
    monkeypatch.setattr(discovery, "log", log := Mock())
    url, actual = local_urls(2, "/raft")
    member = configured(tmp_path, [url], join=[], timeout=0.05)
    async with served(member, actual):
        await wait_for_reason(member, f"its own `url`: {url} cannot be reached")
        with pytest.raises(Error, match="not ready after"):  # The port may still open, so the wait continues.
            await member.ready(0.3)
    assert str(log.warning.call_args_list).count(url) == warnings


async def test_an_absent_peer_is_named(tmp_path: Path) -> None:
    urls = local_urls(2, "/raft")
    member = configured(tmp_path, urls, timeout=0.05)
    async with served(member, urls[0]):
        await wait_for_reason(member, f"`join` list; {urls[1]} cannot be reached")


@pytest.fixture
def tls(tmp_path: Path) -> dict[str, Path]:
    """Writes `ca.pem` and the unrelated `other.pem`, and returns uvicorn's options."""
    now = datetime.datetime.now(datetime.UTC)
    authority = ca.new_ca("ca", now, 1)
    (tmp_path / "ca.pem").write_bytes(authority.certificate)
    (tmp_path / "other.pem").write_bytes(ca.new_ca("other", now, 1).certificate)
    (tmp_path / "member.pem").write_bytes(b"".join(ca.issue(authority, "member", ["127.0.0.1"], now, 1)))
    return {"ssl_certfile": tmp_path / "member.pem"}


async def test_members_trust_a_private_ca(
    tmp_path: Path, tls: dict[str, Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    urls = [url.replace("http", "https") for url in local_urls(2, "/raft")]
    first, second = configured(tmp_path, urls[:1]), configured(tmp_path, urls, 1, ca_file=tmp_path / "ca.pem")
    monkeypatch.setenv("OARLOCK_CA_FILE", str(tmp_path / "ca.pem"))
    async with served(first, urls[0], **tls):
        await first.ready(PATIENCE_SECONDS)
        monkeypatch.setenv("OARLOCK_CA_FILE", str(tmp_path / "other.pem"))  # The argument takes precedence.
        async with served(second, urls[1], **tls):
            await second.ready(PATIENCE_SECONDS)
            assert await second.do(Tally.add, 1) == 1
            await second.leave()
            assert [peer.id for peer in first.members] == [first.id]


async def test_a_wrong_ca_is_explained(tmp_path: Path, tls: dict[str, Path]) -> None:
    url = f"https://127.0.0.1:{free_ports(1)[0]}/raft"
    with pytest.raises(Error, match=r"`ca_file` cannot be used.*absent\.pem"):
        await configured(tmp_path, [url], ca_file=tmp_path / "absent.pem").start()
    member = configured(tmp_path, [url], ca_file=tmp_path / "other.pem", timeout=0.05)
    async with served(member, url, **tls):
        await wait_for_reason(member, f"{url} cannot be reached.*CERTIFICATE_VERIFY_FAILED.*`ca_file`")
