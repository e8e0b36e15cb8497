"""What watches, archivers and learners see if a real sole voter hides a key. Rule 51 (damage never spreads)."""

import json
from contextlib import closing
from pathlib import Path

import httpx
import pytest
from tests.integration.cli import support
from tests.support.archives import archiving
from tests.support.disk.page_damage import hide_key
from tests.support.process_cluster import OPEN_BOOTSTRAP, MemberProcess
from tests.support.releases import V0_7_0, python
from tests.support.waiting import wait_until

from oarlock.client import Client


def status(member: MemberProcess) -> dict:
    return httpx.get(f"{member.peer_url}/admin/status", headers=support.AUTHORIZATION, trust_env=False).json()


def restart(member: MemberProcess) -> None:
    member.kill()
    member.start()
    wait_until(
        lambda: status(member)["state"] == "Participating", member.log.read_text, seconds=60, ignore=(httpx.HTTPError,)
    )


def test_damaged_page_makes_the_clients_of_open_watches_read_again(tmp_path: Path) -> None:
    with support.running(tmp_path, 1) as (member,), httpx.Client(trust_env=False, timeout=60) as http:
        support.Shell(tmp_path, [member])(*OPEN_BOOTSTRAP)
        with Client(member.client_url, timeout=60) as client:
            for key in ("account", "zebra"):
                client.put(key, "original")
            member.stop()
            restart(member)
            hide_key(next((member.directory / "state").glob("*.mdb")), b"zebra")
            requests = 2 * json.dumps({"create_request": {"key": "AA==", "range_end": "AA=="}})
            with (
                closing(client.watch(prefix="", current=True)) as watch,
                http.stream("POST", f"{member.client_url}/v3/watch", content=requests) as stream,
            ):
                responses = (json.loads(line).get("result", {}) for line in stream.iter_lines())
                assert all(next(responses)["created"] for _ in range(2))
                assert next(watch).key == "account"
                client.put("before", "")
                assert next(watch).key == "before"

                http.post(
                    f"{member.peer_url}/admin/defragment", headers=support.AUTHORIZATION
                )  # This checks the pages.
                assert sum("compact_revision" in response for response in responses) == 2
                client.put("zoo", "")
                assert next(watch).key == "zebra"


@pytest.mark.long
def test_archive_and_the_previous_release_follow_the_jump_and_a_command_clears_the_alarm(tmp_path: Path) -> None:
    with support.running(tmp_path, 2) as (member, learner), httpx.Client(trust_env=False, timeout=60) as http:
        shell, old, archive = support.Shell(tmp_path, [member]), python(V0_7_0, tmp_path / "old"), tmp_path / "archive"
        learner.kill()
        learner.python = old
        learner.start()
        member.kill()
        member.options = ["--hold-cluster-version"]
        member.start()
        support.wait_for_startup(member)
        shell(*OPEN_BOOTSTRAP)
        support.wait_for_startup(learner)
        shell("member", "add", learner.peer_url, "--learner")
        for key in ("account", "zebra"):
            shell("put", key, "original")
        member.stop()  # This commits the keys to the file. A start would find the damage, so the damage comes later.
        restart(member)
        hide_key(next((member.directory / "state").glob("*.mdb")), b"zebra")

        with archiving(
            archive, tmp_path, shell.environment, "--interval", "50ms", "--peer", learner.peer_url
        ) as archiver:
            archiver.catch_up()
            created = http.put(f"{member.client_url}/v1/kv/zebra", content="mine", headers={"If-None-Match": "*"})
            acknowledged = created.raise_for_status().json()["revision"]
            http.post(f"{member.peer_url}/admin/defragment", headers=support.AUTHORIZATION)
            wait_until(lambda: status(member)["revision"] > acknowledged, member.log.read_text, seconds=60)
            shell("put", "later", "write")
            assert shell("get", "zebra") == "original"
            wait_until(lambda: status(learner)["state_hash"] == status(member)["state_hash"], learner.log.read_text)
            archiver.catch_up()
        latest = json.loads(shell("archive", "extract", str(archive), f"{archive}.snapshot", "--latest", "--json"))
        assert (latest["revision"], latest["keys"]) == (status(member)["revision"], 3)
        assert "doubtful" in shell("archive", "list", str(archive))

        for program in (old, member.python):
            member.python = program
            restart(member)
            assert shell("get", "later") == "write"
        assert "clear-alarm" in "".join(map(str, shell.fails("member", "status")))
        assert "oarlock_state_repair_alarm 1" in http.get(f"{member.ops_url}/metrics").text
        assert json.loads(shell("member", "clear-alarm", member.peer_url, "--json"))["cleared"]
        assert status(member)["storage"]["repair_alarm"] is None
