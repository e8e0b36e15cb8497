"""Reads from a member that has just lost its majority. Random scenarios rarely send a read at that moment."""

import pytest
from tests.simulation.infrastructure.etcd_exchange import EtcdExchange, EtcdRequest
from tests.simulation.scripted import running_cluster

from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.raft.messages import Append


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


@pytest.mark.parametrize("names_revision", [False, True])
def test_serializable_read_waits_for_a_reported_revision_only_while_there_is_a_leader(names_revision: bool) -> None:
    def start(message) -> list:
        outcomes = []
        EtcdExchange(survivor, survivor.loop, EtcdRequest(message, timeout_seconds=10), outcomes.append)
        return outcomes

    def put(value: bytes) -> int:
        written = start(pb.TxnRequest(success=[{"request_put": {"key": b"k", "value": value}}]))
        cluster.until(lambda: written)
        return written[0].responses[0].header.revision

    with running_cluster(0) as cluster:
        leader, (survivor, other) = cluster.leader, cluster.followers
        put(b"old")
        cluster.sleep(1)
        receive = survivor.node.driver.receive
        survivor.node.driver.receive = lambda message: isinstance(message, Append) or receive(message)
        revision = put(b"new")
        request = pb.RangeRequest(key=b"k", serializable=True, revision=revision * names_revision)
        waiting = start(request)
        cluster.sleep(1)
        assert not waiting
        leader.kill()
        other.kill()
        cluster.sleep(1.5)
        later = start(request)
        cluster.sleep(6 if names_revision else 0.01)
        for (outcome,) in (waiting, later):
            if names_revision:
                assert outcome.error.message == "etcdserver: request timed out"
            else:
                assert outcome.responses[0].kvs[0].value == b"old"
