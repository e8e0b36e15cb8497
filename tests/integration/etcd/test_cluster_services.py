"""Tests etcd's Cluster and Maintenance services, and the errors for methods that Oarlock does not support."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.integration.support.shared_cluster import SharedCluster, eventually, frozen, shared_cluster
from tests.support import board_machine
from tests.support.etcd_client import EtcdClient, status_of

from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.etcd_messages import healthpb


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedCluster]:
    with shared_cluster(tmp_path_factory.mktemp("cluster"), "a", "b", "c") as shared:
        yield shared


def test_status_and_member_list_agree_with_the_admin_api(cluster: SharedCluster) -> None:
    members = cluster.by_role()
    ids = {one.name: int(cluster.runner.run(cluster.cluster.status(one.name))["node_id"][-16:], 16) for one in members}
    with EtcdClient(members[1].client_url) as client:
        listed = client.call("MemberList", linearizable=True).members
        assert {one.name: (one.ID, *one.peerURLs, *one.clientURLs) for one in listed} == {
            one.name: (ids[one.name], one.peer_url, one.client_url) for one in members
        }
        eventually(lambda: client.call("Status").header.revision >= 1)
        status = client.call("Status")
        assert (status.header.member_id, status.leader) == (ids[members[1].name], ids[members[0].name])
        assert (status.version, list(status.errors), status.isLearner) == ("3.6.13", [], False)
        assert 0 < status.dbSizeInUse <= status.dbSize < status.dbSizeQuota
        assert list(client.call("Alarm").alarms) == []
        assert client.call("Check").status == healthpb.HealthCheckResponse.SERVING
    metrics = cluster.http.get(f"{members[1].ops_url}/metrics").text
    assert 'oarlock_etcd_calls_total{code="OK",method="/etcdserverpb.Cluster/MemberList"} 1.0' in metrics


def test_only_the_leader_transfers_leadership(cluster: SharedCluster) -> None:
    leader, follower, _ = cluster.by_role()
    with EtcdClient(leader.client_url) as old, EtcdClient(follower.client_url) as new:
        target = new.call("Status").header.member_id
        assert status_of(new.call, "MoveLeader", targetID=target) == ("FAILED_PRECONDITION", "etcdserver: not leader")
        assert status_of(old.call, "MoveLeader", targetID=99)[1] == "etcdserver: bad leader transferee"
        old.call("MoveLeader", targetID=target)
        assert old.call("Status").leader == target


def test_members_have_the_same_hash_at_a_revision(cluster: SharedCluster) -> None:
    with EtcdClient(cluster.urls[0]) as client:
        first, second = (client.call("Put", key=b"hashed", value=value).header.revision for value in (b"1", b"2"))
    hashes = set()
    for url in cluster.urls:
        with EtcdClient(url) as client:
            client.call("Range", key=b"hashed")  # A hash describes the member's own state, which may lag behind.
            hashes.add(tuple(client.call("HashKV", revision=revision).hash for revision in (first, second, 0)))
            assert status_of(client.call, "HashKV", revision=second + 1000)[0] == "OUT_OF_RANGE"
    ((before, after, current),) = hashes
    assert before != after == current


@pytest.mark.long
def test_member_without_a_leader_reports_it_and_fails_calls_with_unavailable(cluster: SharedCluster) -> None:
    leader, other, alone = cluster.by_role()
    with EtcdClient(alone.client_url) as client:
        lease = client.call("LeaseGrant", TTL=60).ID
        idle = client.stream("LeaseKeepAlive", ("hasleader", "true"))
        idle.send(ID=lease)
        assert idle.receive().TTL == 60
        with frozen(leader, other):
            eventually(lambda: "etcdserver: no leader" in client.call("Status").errors)
            assert len(client.call("MemberList").members) == 3
            write = client.start("LeaseGrant", TTL=60)
            patient, impatient = client.stream("LeaseKeepAlive"), client.stream("LeaseKeepAlive", ("hasleader", "true"))
            patient.send(ID=lease)
            assert status_of(impatient.receive) == ("UNAVAILABLE", "etcdserver: no leader")
            assert status_of(write.result)[0] == "UNAVAILABLE"
            code, message = status_of(patient.receive)
            assert code == "UNAVAILABLE"
            assert message != "etcdserver: no leader"
            assert status_of(idle.receive) == ("UNAVAILABLE", "etcdserver: no leader")


@pytest.mark.parametrize(
    ("method", "fields", "command"),
    [
        ("MemberAdd", {}, "oarlock member add"),
        ("MemberRemove", {}, "oarlock member remove"),
        ("MemberUpdate", {}, "oarlock member move"),
        ("MemberPromote", {}, "oarlock member promote"),
        ("Downgrade", {}, "oarlock cluster bootstrap --from"),
        ("Alarm", {"action": pb.AlarmRequest.ACTIVATE}, "oarlock member status"),
    ],
)
def test_unsupported_method_names_a_command(cluster: SharedCluster, method: str, fields: dict, command: str) -> None:
    with EtcdClient(cluster.urls[0]) as client:
        code, message = status_of(client.call, method, **fields)
    assert code == "UNIMPLEMENTED"
    assert command in message


def test_custom_state_machine_has_no_key_value_api(tmp_path: Path) -> None:
    options = ["--machine", f"{board_machine.__file__}:Board"]
    with shared_cluster(tmp_path, "a", options=options) as custom, EtcdClient(custom.urls[0]) as client:
        for method in ("Range", "Put", "LeaseGrant", "Lock", "HashKV"):
            code, message = status_of(client.call, method)
            assert code == "UNIMPLEMENTED"
            assert "no key-value API" in message
        assert "no key-value API" in status_of(client.stream("Watch").receive)[1]
        assert client.call("Status").leader == client.call("MemberList").members[0].ID
