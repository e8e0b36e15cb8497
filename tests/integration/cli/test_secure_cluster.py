"""Creates a cluster with the defaults of `oarlock cluster`, and secures an open one as docs/run/security.md shows."""

import itertools
import json
import socket
import ssl
import stat
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest
from tests.integration.cli.support import TOKEN, Shell, running, wait_for_startup
from tests.support import releases
from tests.support.backup_files import intact_backup
from tests.support.client_certificates import new_ca
from tests.support.process_cluster import MemberProcess
from tests.support.waiting import wait_until

from oarlock.cli.output import FAILED, USAGE
from oarlock.client import Client

pytestmark = pytest.mark.slow

PERMISSIVE = ("--tls-client", "permissive", "--tls-peer", "permissive")


def restart(member: MemberProcess, *options: str) -> None:
    member.stop()
    member.options = list(options)
    member.start()
    wait_for_startup(member)


def issue_certificate(root: Path) -> tuple[str, ...]:
    """Returns the TLS options for a member on 127.0.0.1."""
    Shell(root, [])("cluster", "certificates", str(root), "127.0.0.1")
    files = {"--tls-cert": "member.pem", "--tls-key": "member.key", "--tls-ca": "ca.pem"}
    return tuple(word for option, name in files.items() for word in (option, str(root / "127.0.0.1" / name)))


def tls_shell(root: Path, members: list[MemberProcess]) -> Shell:
    for member in members:
        member.scheme = "https"
    shell = Shell(root, members)
    shell.environment["OARLOCK_CA_FILE"] = str(root / "ca.pem")
    return shell


def anonymous_status(root: Path, member: MemberProcess) -> int:
    trusted = ssl.create_default_context(cafile=root / "ca.pem") if member.scheme == "https" else True
    return httpx.get(f"{member.client_url}/v1/kv?consistency=stale", verify=trusted, trust_env=False).status_code


def test_bootstrap_sends_nothing_without_tls_or_with_a_short_token(tmp_path: Path) -> None:
    shell = Shell(tmp_path, [])
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        for token, peers, message in (
            (TOKEN, f"http://{address}", "--plaintext"),
            (TOKEN, f"https://{address},{address}", "oarlock cluster certificates"),
            ("x" * 15, f"https://{address}", "at least 16 characters"),
        ):
            (tmp_path / "token").write_text(f"{token}\r\n")
            code, error = shell.fails("cluster", "bootstrap", "--peer", peers)
            assert (code, message in error) == (USAGE, True), error
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()


def test_defaults_give_tls_authentication_and_working_credentials(tmp_path: Path) -> None:
    with running(tmp_path, 2) as members:
        tls = issue_certificate(tmp_path)
        restart(members[0], *tls)
        restart(members[1], *tls, "--tls-client", "off")
        shell = tls_shell(tmp_path, members)
        for peers in (members[1].peer_url, shell.environment["OARLOCK_PEERS"]):
            code, error = shell.fails("cluster", "bootstrap", "--peer", peers)
            assert (code, "as its --client-url. Nothing was changed" in error) == (FAILED, True), error
        restart(members[1], *tls)
        shell("cluster", "bootstrap", "--peer", peers)
        assert "already belongs to" in shell.fails("cluster", "bootstrap", "--peer", peers, "--no-auth")[1]
        wait_until(lambda: [anonymous_status(tmp_path, member) for member in members] == [401, 401])

        web = tmp_path / "web"
        issue = ("cluster", "credentials", str(web), "--read", "web/", "--write", "web/")
        shell(*issue)
        modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in (web, *web.iterdir())}
        assert modes == {"web": 0o700, "endpoint": 0o600, "ca.crt": 0o600, "token": 0o600}
        application = Shell(tmp_path, [])
        application.environment = {"OARLOCK_CREDENTIALS": str(web)}
        application("put", "web/key", "value")
        assert "(forbidden)" in application.fails("put", "other", "value")[1]
        assert application.fails("health", "--wait", "1m") == (0, "")

        first_token = (web / "token").read_text()
        for arguments, message in (
            ((str(tmp_path / "elsewhere/web"), "--admin"), "already exists"),
            ((str(tmp_path), "--admin"), "neither empty nor a credentials directory"),
            ((str(web),), "would have no permissions"),
        ):
            assert message in shell.fails("cluster", "credentials", *arguments)[1]
        assert ((tmp_path / "token").read_text().strip(), list(tmp_path.glob("elsewhere/web/*"))) == (TOKEN, [])
        assert application("get", "web/key") == "value"
        shell(*issue, "--write", "more/")
        application("put", "more/key", "value", "--token", first_token)
        shell("cluster", "credentials", str(tmp_path / "administrator"), "--admin")
        application("token", "revoke", "web", "--token", (tmp_path / "administrator/token").read_text())
        shell(*issue)
        assert application("get", "web/key") == "value"
        assert "(unauthenticated)" in application.fails("get", "web/key", "--token", first_token)[1]


def test_member_without_the_client_ca_joins_only_with_authentication(tmp_path: Path) -> None:
    with running(tmp_path, 2) as (first, new):
        tls = issue_certificate(tmp_path)
        restart(first, *tls, "--tls-client-ca", str(new_ca(tmp_path / "clients").file))
        restart(new, *tls)
        tls_shell(tmp_path, [new])
        shell = tls_shell(tmp_path, [first])
        shell("cluster", "bootstrap", "--no-auth")
        assert "would serve the data to anyone" in shell.fails("member", "add", new.peer_url)[1]
        shell("auth", "enable")
        shell("member", "add", new.peer_url)


@pytest.mark.long
def test_previous_release_never_creates_an_open_cluster_unless_asked(tmp_path: Path) -> None:
    (tmp_path / "open").write_bytes(intact_backup())
    with running(tmp_path, 2) as (old, new):
        old.python = releases.python(releases.NEWEST, tmp_path / "release")
        restart(old)
        restart(new, "--hold-cluster-version")
        on_old, on_new, bootstrap = (
            Shell(tmp_path, [old]),
            Shell(tmp_path, [new]),
            ("cluster", "bootstrap", "--plaintext"),
        )
        for source in ((), ("--from", str(tmp_path / "open"))):
            code, error = on_old.fails(*bootstrap, *source)
            assert (code, "Upgrade the member, or add --no-auth" in error) == (FAILED, True), error

        on_new(*bootstrap)
        with ThreadPoolExecutor() as threads:
            adding = threads.submit(on_new, "member", "add", old.peer_url)
            while not adding.done():
                assert anonymous_status(tmp_path, old) in (401, 503)
            adding.result()
        wait_until(lambda: anonymous_status(tmp_path, old) == 401)
        on_new("snapshot", "save", str(tmp_path / "closed"), "--peer", new.peer_url)

        new.python = old.python  # The previous release also opens the directory of the first member.
        restart(new)
        wait_until(lambda: anonymous_status(tmp_path, new) == 401)
        new.kill()
        for options, expected in ((("--from", str(tmp_path / "closed")), 401), (("--no-auth",), 200)):
            old.kill()
            old.wipe()
            old.start()
            wait_for_startup(old)
            on_old(*bootstrap, *options)
            wait_until(lambda expected=expected: anonymous_status(tmp_path, old) == expected)


@contextmanager
def writing(client: Client, prefix: str) -> Iterator[None]:
    """Writes during the block, and then requires that no write has failed or been lost."""
    stop = threading.Event()

    def write() -> int:
        for count in itertools.count(1):
            client.put(f"{prefix}{count}", "")
            if stop.wait(0.05):
                break
        return count

    with client, ThreadPoolExecutor() as threads:
        writer = threads.submit(write)
        try:
            yield
        finally:
            stop.set()
        assert writer.result() == len(list(client.list(prefix)))


@pytest.mark.long
def test_open_cluster_is_reported_and_then_secured_without_a_failed_write(tmp_path: Path) -> None:
    with running(tmp_path, 3) as members:
        plain = Shell(tmp_path, members)
        request = {"request_id": "r", "cluster_id": "as-in-0.7"}
        headers = {"authorization": f"Bearer {TOKEN}"}
        httpx.post(f"{members[0].peer_url}/admin/bootstrap", json=request, headers=headers, trust_env=False)
        for member in members[1:]:
            plain("member", "add", member.peer_url)
        code, warning = plain.fails("health", "--wait", "1m")
        assert (code, "without authentication" in warning) == (0, True), warning

        def restart_ready(member: MemberProcess, *options: str) -> None:
            restart(member, *options)
            plain("health", "--ready", "--wait", "1m", "-e", ",".join(one.ops_url for one in members))

        with writing(Client([member.client_url for member in members]), "app/old/"):
            tls = issue_certificate(tmp_path)
            for member in members:
                restart_ready(member, *tls, *PERMISSIVE)
            shell = tls_shell(tmp_path, members)
            for member in members:
                restart_ready(
                    member, *tls, *PERMISSIVE, "--peer-url", member.peer_url, "--client-url", member.client_url
                )
            for member in members:
                shell("member", "move", member.peer_url)
            shell("cluster", "credentials", str(tmp_path / "app"), "--read", "app/", "--write", "app/")
        with writing(Client(credentials=tmp_path / "app"), "app/new/"):
            shell("auth", "enable")
            for member in members:
                restart_ready(member, *tls)
        assert [anonymous_status(tmp_path, member) for member in members] == [401] * 3
        statuses = json.loads(shell("member", "status", "--json")).values()
        assert {voter["peer_url"][:6] for status in statuses for voter in status["configuration"]["voters"]} == {
            "https:"
        }
        assert shell.fails("--credentials", str(tmp_path / "app"), "health", "--wait", "1m") == (0, "")
