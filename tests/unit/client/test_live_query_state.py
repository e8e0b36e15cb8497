"""Tests how the client follows a live query across connections."""

import httpx
import pytest
from tests.unit.client.support import World
from tests.unit.client.support import world as world

from oarlock import Error
from oarlock.client.calls import Calls
from oarlock.client.cluster_identity import FOLLOW_SECONDS
from oarlock.client.live_queries import LiveQueryState


def connect(state: LiveQueryState, cluster: str = "c1", media_type: str = "application/x-ndjson") -> None:
    state.request()
    headers = {"oarlock-member": "m1", "oarlock-cluster": cluster, "content-type": media_type}
    state.opened(httpx.Response(200, headers=headers))


@pytest.fixture
def state() -> LiveQueryState:
    return LiveQueryState(Calls(["http://127.0.0.1:1"], 5), "points", (), {"player": 1})


def test_result_is_not_repeated_after_a_reconnect(state: LiveQueryState) -> None:
    connect(state)
    assert list(state.take(b'{"result":1,"revision":5}\n{"revision":6}\n{"result":2,')) == [1]
    state.ended(None)
    connect(state)
    assert list(state.take(b'{"result":1,"revision":8}\n')) == []
    assert list(state.take(b'{"result":true,"revision":9}\n')) == [True]


def test_only_the_latest_received_result_is_reported_before_an_error(state: LiveQueryState) -> None:
    connect(state)
    problem = b'{"code":"stopping","status":503,"outcome":"not_applied","detail":"stopping"}\n'
    results = state.take(b'{"result":1,"revision":5}\n{"result":2,"revision":6}\n' + problem)
    assert next(results) == 2
    with pytest.raises(Error, match="stopping"):
        next(results)


def test_different_cluster_is_followed_with_a_warning(
    state: LiveQueryState, caplog: pytest.LogCaptureFixture, world: World
) -> None:
    connect(state)
    assert list(state.take(b'{"result":1,"revision":5}\n')) == [1]
    with pytest.raises(Error, match="belongs to the cluster c2"):
        connect(state, "c2")
    world.now += FOLLOW_SECONDS
    connect(state, "c2")
    assert list(state.take(b'{"result":0,"revision":1}\n')) == [0]
    assert "from c1 to c2" in caplog.text
