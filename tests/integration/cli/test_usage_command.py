"""Runs `oarlock usage` against real members."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest
from tests.integration.support.commands import Shell, running
from tests.support import releases
from tests.support.process_cluster import cluster

from oarlock.cli.output import FAILED


@pytest.mark.long
def test_cluster_and_backup_agree_and_a_token_sees_only_its_prefix(tmp_path: Path) -> None:
    with running(tmp_path, "m1") as members:
        anonymous = Shell.of(members)
        admin = anonymous.having(OARLOCK_CLIENT_TOKEN=anonymous.output("auth", "enable").decode().strip())
        for key in (b"/a/pods/1", b"/a/pods/1", "/a/line\u2028break".encode(), b"/secret/caf\xe9"):
            admin.output("put", key, "value")
        backup = admin.output("snapshot", "save", "-")
        assert admin.output("usage", "--json") == admin.output("usage", "--json", "--from", "-", stdin=backup)
        assert json.loads(admin.output("usage", "--json", "--stale", b"/secret/caf\xe9"))["keys"] == 1

        token = admin.output("token", "create", "a", "--read", "/a/").decode().strip()
        tenant = anonymous.having(OARLOCK_CLIENT_TOKEN=token)
        assert b"Name a prefix that this token may read: /a/" in tenant.run("usage").stderr
        shown = tenant.output("usage", "/a/")
        assert (b"/a/pods/" in shown, b"secret" in shown) == (True, False)


@pytest.mark.long
async def test_member_of_release_0_3_is_measured_through_a_backup(tmp_path: Path) -> None:
    def check(shell: Shell) -> None:
        shell.output("put", "a", "x" * 9000)
        result = shell.run("usage")
        assert (result.returncode, b"runs a release without the usage API" in result.stderr) == (FAILED, True)
        backup = shell.output("snapshot", "save", "-")
        assert json.loads(shell.output("usage", "--json", "--from", "-", stdin=backup))["live_bytes"] == 9001

    async with cluster(tmp_path, "a", python=releases.python(releases.V0_3_0, tmp_path / "old")) as members:
        await asyncio.to_thread(check, Shell.of(members))
