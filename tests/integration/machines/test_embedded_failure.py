"""Tests what an embedded member reports after a fatal error, which its program survives (rule 5, disk failures)."""

import contextlib
import errno

import httpx
import pytest
from tests.integration.support.threaded_members import Tally, cluster, until

import oarlock

pytestmark = pytest.mark.slow


def test_failed_members_report_the_cause_and_do_not_count_as_voters(tmp_path, monkeypatch) -> None:
    def fail_to_write(*_):
        raise OSError(errno.EIO, "Input/output error")

    def break_disk(member):
        node = member._runner.node
        monkeypatch.setattr(node.directory.files, "write", fail_to_write)
        with contextlib.suppress(oarlock.Error):
            member.do(Tally.add, 1)
        until(lambda: node.participation.failure)

    def request(member, path, body=None):
        settings = member._runner.settings
        url, headers = settings.peer_url + path, {"authorization": f"Bearer {settings.token}"}
        return httpx.request("POST" if body else "GET", url, json=body, headers=headers, trust_env=False)

    def overview():
        return request(third, "/v1/overview").json()

    with cluster(tmp_path, 3, metrics=True, console=True) as (leader, second, third):
        break_disk(leader)
        with pytest.raises(oarlock.Error, match="Input/output error") as caught:
            leader.do(Tally.add, 1)
        assert caught.value.code == "member_failed"
        status, metrics = request(leader, "/admin/status").json(), request(leader, "/metrics").text
        assert (status["state"], status["storage"]["healthy"]) == ("Lagging", False)
        assert "\noarlock_member_ready 0" in metrics
        assert "\noarlock_storage_healthy 0" in metrics
        assert 'oarlock_raft_leader_losses_total{cause="failed"} 1' in metrics
        freeze = request(leader, "/admin/freeze", {"request_id": "f", "cluster_id": status["cluster_id"]})
        assert "until its process is restarted" in freeze.text

        third.do(Tally.add, 1)
        until(lambda: overview()["verdict"]["level"] == "warning")
        assert overview()["verdict"]["tolerated_failures"] == 0
        (problem,) = [problem for problem in overview()["problems"] if problem["member"] == status["node_id"]]
        assert problem["summary"] == f"{status['name']} has failed"
        assert "Input/output error" in problem["detail"]

        break_disk(second)
        until(lambda: "Bring back the unavailable voters" in str(overview()["problems"]))
