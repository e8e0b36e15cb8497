"""The commands work behind real nginx and HAProxy, with compression, a path prefix and error pages."""

import json
import pathlib
from collections.abc import Iterator

import pytest
from tests.integration.cli.support import AWKWARD, pairs_of_json
from tests.integration.support.commands import Shell, running
from tests.integration.support.proxies import PREFIX, PROXIES, proxy
from tests.support.process_cluster import ProcessCluster, free_ports

from oarlock.cli.output import FAILED, UNKNOWN

pytestmark = [pytest.mark.long, pytest.mark.parametrize("kind", PROXIES)]


@pytest.fixture(scope="module")
def members(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with running(tmp_path_factory.mktemp("member"), "m1") as made:
        yield made


@pytest.fixture
def shell(kind: str, members: ProcessCluster, tmp_path: pathlib.Path) -> Iterator[Shell]:
    """Reaches both ports of the member only through proxies."""
    member = members.members["m1"]
    with (
        proxy(kind, tmp_path, member.client_url, idle_seconds=60) as clients,
        proxy(kind, tmp_path, member.peer_url, idle_seconds=60) as peers,
    ):
        yield Shell.of(members).having(OARLOCK_ENDPOINTS=clients, OARLOCK_PEERS=peers)


def test_keys_and_values_pass_unchanged(kind: str, shell: Shell) -> None:
    prefix = f"{kind}/data/".encode()
    written = [(prefix + one, one) for one in AWKWARD]
    revisions = [shell.output("put", key, value).strip() for key, value in written]
    assert pairs_of_json(shell.output("list", prefix, "--json")) == sorted(written)
    watched = shell.output("watch", "--prefix", prefix, "--from", revisions[0], "--json", lines=len(written))
    assert pairs_of_json(watched) == written
    key, value = written[0]
    assert shell.output("get", key) == value
    shell.output("delete", key, "--if-match", revisions[0])
    assert json.loads(shell.run("get", key, "--json").stderr)["code"] == "key_not_found"


def test_list_follows_its_pages_below_the_prefix(kind: str, shell: Shell) -> None:
    keys = [f"{kind}/large/{number}" for number in range(4)]
    for key in keys:
        shell.output("put", key, stdin=b"x" * 700_000)  # A page holds about 1 MiB.
    assert shell.output("list", f"{kind}/large/").decode().split()[::2] == keys


def test_backup_lease_and_admin_commands_work_through_the_proxy(
    kind: str, shell: Shell, tmp_path: pathlib.Path
) -> None:
    lease = shell.output("lease", "grant", "600").strip()
    shell.output("lease", "keepalive", lease)
    assert lease in shell.output("lease", "list")
    shell.output("lease", "revoke", lease)
    assert json.loads(shell.output("txn", stdin=b'{"then": [{"put": "a", "value": "1"}]}'))["succeeded"]
    shell.output("snapshot", "save", tmp_path / "backup")
    assert json.loads(shell.output("snapshot", "inspect", tmp_path / "backup", "--json"))["keys"] > 0
    assert b"voter" in shell.output("member", "list")
    assert b"leader" in shell.output("member", "status")
    admin = shell.having(OARLOCK_CLIENT_TOKEN=shell.output("auth", "enable").decode().strip())
    try:
        admin.output("token", "create", kind, "--read", "a")
        assert kind.encode() in admin.output("token", "list")
        admin.output("token", "revoke", kind)
    finally:
        shell.output("auth", "disable")


def test_not_found_page_of_the_proxy_is_reported_as_a_wrong_url(shell: Shell) -> None:
    wrong = shell.having(OARLOCK_ENDPOINTS=shell.variables["OARLOCK_ENDPOINTS"].removesuffix(PREFIX))
    for command in ("get a", "delete a --idempotent", "list", "token revoke a", "snapshot save /dev/null"):
        assert json.loads(wrong.run(*command.split(), "--json").stderr)["code"] == "wrong_url", command
    for command in ("watch a", "lease list"):  # They go through the Python client, which has its own error codes.
        result = wrong.run(*command.split())
        assert (result.returncode, b"404" in result.stderr) == (FAILED, True), result
    assert wrong.run("lease", "revoke", "1").returncode != 0


def test_proxy_without_its_member_is_skipped(kind: str, members: ProcessCluster, tmp_path: pathlib.Path) -> None:
    member, direct = members.members["m1"], Shell.of(members)
    with proxy(kind, tmp_path, f"http://127.0.0.1:{free_ports(1)[0]}") as dead:
        shell = direct.having(
            OARLOCK_ENDPOINTS=f"{dead},{member.client_url}", OARLOCK_PEERS=f"{dead},{member.peer_url}"
        )
        shell.output("put", "skipped", kind)
        assert shell.output("get", "skipped") == kind.encode()
        shell.output("snapshot", "save", tmp_path / "backup")
        assert b"voter" in shell.output("member", "list")
        for command, code in (("get skipped", FAILED), ("put skipped again", UNKNOWN)):
            alone = direct.run(*command.split(), "-e", dead)
            assert (alone.returncode, b"A proxy got no response from the member" in alone.stderr) == (code, True)
