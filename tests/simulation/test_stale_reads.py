"""Reads from a leader that does not know of its successor. Random scenarios rarely send a read at that moment."""

from __future__ import annotations

import pytest
from tests.simulation.scripted import running_cluster


@pytest.mark.parametrize("seed", range(3))
def test_a_frozen_leader_does_not_return_a_value_that_its_successor_replaced(seed: int) -> None:
    with running_cluster(seed) as cluster:
        frozen, other = cluster.leader, cluster.followers[0]
        assert cluster.call(frozen, "PUT", "/v1/kv/key", b"old").status == 201
        assert cluster.call(frozen, "GET", "/v1/kv/key").response.body == b"old"
        cluster.isolate(frozen)
        frozen.loop.pause()
        cluster.sleep(5)
        assert cluster.call(other, "PUT", "/v1/kv/key", b"new").status == 200

        read = cluster.send(frozen, "GET", "/v1/kv/key")
        frozen.loop.resume()
        assert cluster.finish(read).status == 503, read.response

        cluster.network.heal_cuts()
        assert cluster.call(frozen, "GET", "/v1/kv/key").response.body == b"new"
