"""Runs `oarlock history` against real members."""

import json
import re
import sys
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import httpx
import pytest
from tests.integration.cli import support
from tests.integration.support.commands import Shell, running
from tests.support import releases
from tests.support.process_cluster import OPEN_BOOTSTRAP
from tests.support.waiting import wait_until

from oarlock.cli.kv.history import PAGE_CHANGES
from oarlock.cli.output import FAILED
from oarlock.kv.reads.browsing import PREVIEW_BYTES


@pytest.fixture(scope="module")
def shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    with running(tmp_path_factory.mktemp("member"), "m1") as members:
        yield Shell.of(members)


def history(shell: Shell, *arguments: str | bytes) -> tuple[list[list[str]], str]:
    """Returns the cells of the table without its header, and the notes."""
    result = shell.run("history", *arguments)
    assert result.returncode == 0, result.stderr
    return [re.split("  +", line) for line in result.stdout.decode().splitlines()[1:]], result.stderr.decode()


def post(shell: Shell, path: str, **body: object) -> Any:
    return httpx.post(shell.variables["OARLOCK_ENDPOINTS"] + path, json=body, trust_env=False).raise_for_status().json()


def test_a_binary_key_shows_its_writes_its_deletion_and_its_expiry(shell: Shell) -> None:
    key, started_at = b"caf\xe9 &#+%", int(time.time())
    shell.output("put", key, "a\x1b[2J\n")
    shell.output("put", key, b"\xff")
    shell.output("delete", key)
    shell.output("put", key, "x" * 200, "--ttl", "1")
    wait_until(lambda: shell.run("get", key).returncode == FAILED, "the lease did not expire")
    rows, _ = history(shell.having(TZ="JST-9"), key)
    assert [row[2:] for row in rows] == [
        ["(lease expiry)", "delete", "-"],
        ["(anonymous)", "create", "200", "x" * PREVIEW_BYTES + "..."],
        ["(anonymous)", "delete", "-"],
        ["(anonymous)", "put", "1", "base64:/w=="],
        ["(anonymous)", "create", "6", r"a\x1b[2J\n"],
    ]
    assert all(started_at <= datetime.fromisoformat(row[1]).timestamp() <= time.time() for row in rows)


def test_a_prefix_shows_the_newest_changes_of_its_present_and_deleted_keys(shell: Shell) -> None:
    for key in (b"p/\xff", "p/a", "p/b", "p/a", "q"):
        shell.output("put", key, "v")
    shell.output("delete", b"p/\xff")
    expected = [["delete", "base64:cC//"], ["put", "p/a"], ["create", "p/b"], ["create", "p/a"]]
    rows, notes = history(shell, "--prefix", "p/", "--limit", "4")
    assert ([row[3:5] for row in rows], "raise --limit" in notes) == (expected, True)
    assert [row[3:5] for row in history(shell, "--prefix", "p/", "--limit", "1")[0]] == expected[:1]
    older, _ = history(shell, "--prefix", "p/", "--before", rows[1][0])
    assert [row[3:5] for row in older] == [*expected[2:], ["create", "base64:cC//"]]


def test_history_crosses_pages_and_reports_why_it_ends(shell: Shell) -> None:
    count = PAGE_CHANGES + 5
    post(shell, "/v1/batch", operations=[{"put": "busy", "value": "v"}] * count)
    found = json.loads(shell.output("history", "busy", "--limit", "1000", "--json"))
    assert ([change["version"] for change in found["changes"]], found["more"]) == (list(range(count, 0, -1)), False)
    revisions = [str(change["mod_revision"]) for change in found["changes"]]

    first, notes = history(shell, "busy", "--limit", str(count - 2))
    assert f"--before {revisions[-3]}." in notes
    rest, notes = history(shell, "busy", "--before", revisions[-3])
    assert ([row[0] for row in first + rest], notes) == (revisions, "")

    latest = int(shell.output("put", "other", "v"))
    post(shell, "/v1/compact", revision=latest)
    discarded = f"changes of the key were discarded when the history was compacted at revision {latest}.\n"
    assert history(shell, "busy") == (first[:1], f"Older {discarded}")
    assert history(shell, "absent") == ([], f"The key has no retained changes.\nAny older {discarded}")


def test_only_an_administrator_sees_the_names_of_other_tokens(tmp_path: Path) -> None:
    """Rule 36 (replicated permissions)."""

    def callers(reader: Shell) -> list[str]:
        return [row[2] for row in history(reader, "k")[0]]

    with running(tmp_path, "m1") as members:
        anonymous = Shell.of(members)
        admin = anonymous.having(OARLOCK_CLIENT_TOKEN=anonymous.output("auth", "enable").decode().strip())
        secrets = [admin.output("token", "create", name, "--read", "k", "--write", "k") for name in ("web", "deploy")]
        web, deploy = (anonymous.having(OARLOCK_CLIENT_TOKEN=secret.decode().strip()) for secret in secrets)
        web.output("put", "k", "v")
        deploy.output("delete", "k")
        admin.output("token", "revoke", "deploy")
        assert callers(admin) == ["deploy", "web"]
        assert callers(web) == ["(another token)", "web"]
        assert b"deploy" not in web.output("history", "k", "--json")
        assert json.loads(web.run("history", "other", "--json").stderr)["code"] == "forbidden"
        anonymous.output("auth", "disable")
        assert callers(anonymous) == ["(another token)"] * 2


@pytest.mark.long
def test_changes_that_release_0_3_has_stored_have_no_caller(tmp_path: Path) -> None:
    with support.running(tmp_path, 1) as (member,):
        shell = Shell(support.Shell(tmp_path, [member]).environment)

        def restart(python: list[str]) -> None:
            member.stop()
            member.python = python
            member.start()
            support.wait_for_startup(member)

        member.stop()
        member.wipe()
        restart(releases.python(releases.V0_3_0, tmp_path / "release"))
        shell.output(*OPEN_BOOTSTRAP)
        shell.output("put", "k", "v")
        restart([sys.executable])
        wait_until(lambda: b'"recording":true' in shell.run("history", "k", "--json").stdout, "no upgrade")
        shell.output("put", "k", "v")
        rows, notes = history(shell, "k")
        assert ([row[2] for row in rows], "before an upgrade" in notes) == (["(anonymous)", "(unknown)"], True)
