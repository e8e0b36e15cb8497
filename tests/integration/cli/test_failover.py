"""The commands continue with another member when the first one is stopped and never responds."""

import json
import pathlib

import pytest
from tests.integration.support.commands import Shell, running
from tests.support.process_cluster import pause


@pytest.mark.long
def test_commands_work_while_the_first_member_is_stopped(tmp_path: pathlib.Path) -> None:
    """The stopped member was the leader, and every command names it first."""
    with running(tmp_path, "m1", "m2", "m3") as members:
        shell = Shell.of(members)
        statuses = json.loads(shell.output("member", "status", "--json"))
        first = members.members["m1"]
        if statuses[first.peer_url]["role"] != "leader":
            shell.output("member", "transfer", statuses[first.peer_url]["node_id"])
        pause(first)

        shell.output("put", "key", "value", "--create")
        assert json.loads(shell.output("get", "key", "--json"))["version"] == 1
        assert shell.output("list") == b"key\tvalue\n"
        shell.output("snapshot", "save", tmp_path / "backup")
        assert json.loads(shell.output("snapshot", "inspect", tmp_path / "backup", "--json"))["keys"] == 1
        shell.output("delete", "key")
        assert shell.output("watch", "key", "--from", "1", lines=2).split()[1::4] == [b"put", b"delete"]
        assert shell.output("lease", "grant", "60").strip() in shell.output("lease", "list")

        statuses = json.loads(shell.output("member", "status", "--json"))
        assert [url for url, status in statuses.items() if status is None] == [first.peer_url]
        follower = next(one["node_id"] for one in statuses.values() if one and one["role"] == "follower")
        assert json.loads(shell.output("member", "transfer", follower, "--json"))["leader"] == follower
