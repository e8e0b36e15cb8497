"""A real member refuses to start without the TLS that it has used, and starts in every step of a TLS change."""

import datetime
from pathlib import Path

import pytest
from tests.support import releases
from tests.support.client_certificates import new_ca
from tests.support.process_cluster import MemberProcess, ProcessCluster, cluster

from oarlock.cli.dev.ca import DevCa
from oarlock.cli.output import USAGE

pytestmark = pytest.mark.slow

PERMISSIVE = ("--tls-client", "permissive", "--tls-peer", "permissive")
OFF = ("--tls-client", "off", "--tls-peer", "off")


@pytest.fixture
def ca(tmp_path: Path) -> DevCa:
    return DevCa(tmp_path, datetime.datetime.now(datetime.UTC))


@pytest.fixture
def certificate(ca: DevCa) -> list[str]:
    files = ca.issue("a", ["127.0.0.1"])
    return ["--tls-cert", str(files.certificate), "--tls-key", str(files.key), "--tls-ca", str(files.authority)]


def https_urls(running: ProcessCluster) -> list[str]:
    client, peer, _ = running.members["a"].ports
    return ["--client-url", f"https://127.0.0.1:{client}", "--peer-url", f"https://127.0.0.1:{peer}"]


async def restart(running: ProcessCluster, scheme: str, *options: str) -> None:
    member = running.members["a"]
    member.kill()
    member.scheme, member.options = scheme, list(options)
    member.start()
    await running.participating("a", seconds=60)


def refusal(running: ProcessCluster, *options: str) -> str:
    """Returns the output of a start that must fail without changing a file."""
    member = running.members["a"]
    member.kill()

    def files() -> dict[Path, tuple[int, int]]:
        return {path: (path.stat().st_size, path.stat().st_mtime_ns) for path in member.directory.rglob("*")}

    before, member.options = files(), list(options)
    member.log.unlink()
    member.start()
    assert member.process is not None
    assert member.process.wait(60) == USAGE
    assert files() == before
    return " ".join(member.log.read_text().split())


async def test_only_an_explicit_option_turns_tls_off(tmp_path: Path, ca: DevCa, certificate: list[str]) -> None:
    async with cluster(tmp_path, "a", options=certificate, ca_file=ca.file) as running:
        message = refusal(running)
        assert "OARLOCK_TLS_CERT" in message
        assert "start once with --tls-client off --tls-peer off" in message
        assert "uses TLS" in refusal(running, *https_urls(running))
        assert "start once with --tls-client off" in refusal(running, "--tls-peer", "off")
        await restart(running, "http", *OFF)
        await restart(running, "http")


async def test_every_step_of_a_tls_change_starts(tmp_path: Path, ca: DevCa, certificate: list[str]) -> None:
    async with cluster(tmp_path, "a", options=certificate, ca_file=ca.file) as running:
        await restart(running, "https", *certificate, *PERMISSIVE, *https_urls(running))
        assert "uses TLS" in refusal(running)
        await restart(running, "http", *certificate, *PERMISSIVE)
        await restart(running, "http")
        await restart(running, "http", *certificate, *PERMISSIVE)
        await restart(running, "https", *certificate)
        assert "uses TLS" in refusal(running)


async def test_only_an_explicit_option_removes_the_client_ca(tmp_path: Path, ca: DevCa, certificate: list[str]) -> None:
    client_ca = ["--tls-client-ca", str(new_ca(tmp_path / "clients").file)]
    async with cluster(tmp_path, "a", options=certificate, ca_file=ca.file) as running:
        await restart(running, "https", *certificate, *client_ca)
        assert "start once with --tls-client-ca off" in refusal(running, *certificate)
        await restart(running, "https", *certificate, "--tls-client-ca", "off")
        await restart(running, "https", *certificate)
        await restart(running, "https", *certificate, *client_ca)
        await restart(running, "http", *OFF)


async def test_a_pod_that_missed_the_end_of_tls_starts(tmp_path: Path, ca: DevCa, certificate: list[str]) -> None:
    async with cluster(tmp_path, "a", options=[*certificate, "--pod-uid", "1"], ca_file=ca.file) as running:
        await restart(running, "http", "--pod-uid", "2")


@pytest.mark.parametrize("is_upgraded", [False, True])
async def test_a_proxy_may_terminate_tls(tmp_path: Path, is_upgraded: bool) -> None:
    proxy = ["--client-url", "https://127.0.0.1:1"]
    release = {"python": releases.python(releases.V0_7_0, tmp_path / "old")} if is_upgraded else {}
    async with cluster(tmp_path, "a", options=proxy, **release) as running:
        running.members["a"].python = MemberProcess.python
        await restart(running, "http", *proxy)


async def test_data_of_the_previous_release_is_checked(tmp_path: Path, ca: DevCa, certificate: list[str]) -> None:
    python = releases.python(releases.V0_7_0, tmp_path / "old")
    async with cluster(tmp_path, "a", options=certificate, ca_file=ca.file, python=python) as running:
        running.members["a"].python = MemberProcess.python
        assert "start once with --tls-client off --tls-peer off" in refusal(running)
        assert "uses TLS" in refusal(running, *https_urls(running))
        await restart(running, "https", *certificate)


async def test_a_misspelled_variable_stops_the_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(tmp_path, "a") as running:
        monkeypatch.setenv("OARLOCK_TLS_CLIENT_CA_FILE", "a-private-value")
        message = refusal(running)
        assert "rename OARLOCK_TLS_CLIENT_CA_FILE to OARLOCK_TLS_CLIENT_CA" in message
        assert "a-private-value" not in message
