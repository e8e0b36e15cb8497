"""Runs `oarlock usage` against real members."""

import json
from pathlib import Path

import pytest
from tests.integration.support.commands import Shell, running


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
