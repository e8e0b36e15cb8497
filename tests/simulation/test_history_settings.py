"""The leader keeps the history that any member asks for (rule 24, non-blocking apply)."""

from typing import Any

import pytest
from tests.simulation.scripted import running_cluster


@pytest.mark.parametrize(
    "settings", [{"keep_revisions": None}, {"keep_revisions": 1000}, {"keep_history_seconds": 3600}]
)
def test_a_leader_without_the_history_options_keeps_the_history(settings: dict[str, Any]) -> None:
    with running_cluster(0, prepare=lambda cluster: cluster.members[2].settings.update(settings)) as cluster:
        leader, _, keeper = cluster.members
        if cluster.leader is not leader:
            cluster.transfer(leader)
        for _ in range(20):
            assert cluster.call(leader, "PUT", "/v1/kv/key", b"value").status in (200, 201)

        def oldest_status() -> int | None:
            cluster.sleep(10)
            return cluster.call(leader, "GET", "/v1/kv/key?revision=2").status

        assert oldest_status() == 200
        keeper.kill()
        assert oldest_status() == 200
        keeper.settings.clear()
        keeper.start()
        assert oldest_status() == 410
