"""The operator creates a RaftCluster from a real etcd's snapshot, with the manifest of the migration guide.

`make test-long PART=kubernetes` runs this file.
"""

import subprocess
from pathlib import Path

import pytest
import yaml
from tests.e2e.cluster import ROOT, Kubernetes
from tests.e2e.raftcluster import RaftCluster
from tests.e2e.velero_imitation import fill
from tests.etcd import real_etcd
from tests.etcd.suites.programs import etcdctl
from tests.support.etcd_client import EtcdClient
from tests.support.manual import code_blocks

GUIDE = ROOT / "docs/etcd/migrate.md"
KEYS = 100
LEASE = 0x1234


@pytest.mark.timeout(600)
def test_the_operator_imports_keys_history_and_leases(installed: Kubernetes, tmp_path: Path) -> None:
    [manifest] = [yaml.safe_load(block) for block in code_blocks(GUIDE.read_text(), "yaml")]
    manifest["spec"]["storage"] = {"size": "320Mi"}  # The volumes of the test cluster are small.
    restore = manifest["spec"]["bootstrap"]["restore"]
    claim = restore["persistentVolumeClaim"]
    snapshot = tmp_path / claim["claimName"] / claim["path"] / restore["file"]
    snapshot.parent.mkdir(parents=True)

    with real_etcd.running(tmp_path / "etcd") as etcd, EtcdClient(etcd.url) as client:
        client.call("LeaseGrant", ID=LEASE, TTL=3600)
        for number in range(2 * KEYS):
            client.call("Put", key=b"key-%d" % (number % KEYS), value=b"%d" % number, lease=number % 2 * LEASE)
        expected = _contents(client)
        subprocess.run([etcdctl(), "--endpoints", etcd.url, "snapshot", "save", snapshot], check=True)
    snapshot.chmod(0o644)

    volume = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "320Mi"}}}
    node = {"volume.kubernetes.io/selected-node": "kt-1"}  # The claim is then bound before a Pod uses it.
    metadata = {"name": claim["claimName"], "namespace": "default", "annotations": node}
    installed.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": volume})
    fill(installed, "default", claim["claimName"], tmp_path)
    installed.apply(manifest)
    cluster = RaftCluster(installed, manifest["metadata"]["name"])
    cluster.wait_available(180)
    cluster.wait_members(3, 180)

    assert cluster.get()["status"]["restore"]["reason"] == "Restored"
    for url in cluster.members().values():
        with cluster.access().etcd(url) as client:
            assert _contents(client) == expected


def _contents(client: EtcdClient) -> tuple[object, ...]:
    """Returns the revision, the current keys, their first versions, and the keys of the lease."""
    current, first = (client.call("Range", key=b"\0", range_end=b"\0", revision=at) for at in (0, KEYS + 1))
    assert len(current.kvs) == len(first.kvs) == KEYS
    leased = sorted(client.call("LeaseTimeToLive", ID=LEASE, keys=True).keys)
    return current.header.revision, list(current.kvs), list(first.kvs), leased
