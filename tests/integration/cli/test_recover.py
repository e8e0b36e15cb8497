"""A cluster that has lost its quorum is recovered with one command: two of three disks are lost (rule 37)."""

import json
import pathlib
import shutil

import httpx
import pytest
from tests.integration.cli.support import AUTHORIZATION, Shell, running, wait_for_startup
from tests.support.process_cluster import OPEN_BOOTSTRAP, MemberProcess
from tests.support.waiting import wait_until


def status(member: MemberProcess) -> dict[str, object]:
    response = httpx.get(f"{member.peer_url}/admin/status", headers=AUTHORIZATION, trust_env=False)
    return dict(response.raise_for_status().json())


def ids_of(oarlock: Shell) -> dict[str, str]:
    return {node_id.partition("-")[0]: node_id for node_id in oarlock.voters()}


@pytest.mark.slow
def test_quorum_is_recovered_after_two_of_three_disks_are_lost(tmp_path: pathlib.Path) -> None:
    with running(tmp_path, 3) as members:
        oarlock = Shell(tmp_path, members)
        oarlock(*OPEN_BOOTSTRAP, "--peer", members[0].peer_url, "--min-voters", "3")
        for member in members[1:]:
            oarlock("member", "add", member.peer_url)
        for number in range(3):
            oarlock("put", f"key/{number:02}", str(number))
        ids = ids_of(oarlock)
        code, why = oarlock.fails("cluster", "recover", "--yes")
        assert (code, "has a quorum" in why) == (1, True), why
        for member in members[1:]:
            member.kill()
            member.directory.rename(tmp_path / f"{member.name}-old")
            member.start()
            wait_for_startup(member)

        code, why = oarlock.fails("cluster", "recover", "--yes", "--gone", ids["m2"])
        assert (code, f"--gone {ids['m3']}" in why) == (1, True), why
        gone = ["--gone", ids["m2"], "--gone", ids["m3"]]
        wait_until(lambda: " ".join(gone) in json.loads(oarlock("top", "--json"))["problems"][0]["remedy"])
        assert "member replace" not in oarlock("top", "--once")
        assert "--yes" in oarlock.fails("cluster", "recover", *gone)[1]
        now = status(members[0])
        assert now["state"] != "Frozen", "nothing was done yet"
        body = {"request_id": "somebody's", "cluster_id": now["cluster_id"]}
        httpx.post(
            f"{members[0].peer_url}/admin/freeze", json=body, headers=AUTHORIZATION, trust_env=False
        ).raise_for_status()
        assert status(members[0])["state"] == "Frozen"
        oarlock("cluster", "recover", "--cancel", "--gone", ids["m2"], "--gone", ids["m3"])
        assert status(members[0])["state"] != "Frozen"

        done = json.loads(
            oarlock("cluster", "recover", "--yes", "--json", "--min-revision", "5000", "--bump-revision", "70", *gone)
        )
        assert len(done["voters"]) == 3
        assert not {*done["voters"]} & {*ids.values()}
        assert [oarlock("get", f"key/{number:02}") for number in range(3)] == ["0", "1", "2"]
        assert int(oarlock("put", "key/new", "here")) == 5071
        again = json.loads(oarlock("cluster", "recover", "--yes", "--json", *gone))
        assert (again["cluster_id"], again["voters"]) == (done["cluster_id"], done["voters"])

        late = members[2]  # with the disk that was thought lost
        late.kill()
        shutil.rmtree(late.directory)
        (tmp_path / "m3-old").rename(late.directory)
        late.start()
        wait_for_startup(late)
        refused = httpx.put(f"{late.client_url}/v1/kv/key/old", content=b"x", timeout=20, trust_env=False)
        assert refused.status_code == 503
        assert status(late)["node_id"] == ids["m3"]
        assert oarlock("get", "key/new") == "here"
