"""A quota refuses the pod of a backup until its settings are corrected. The cluster is then lost, and the RaftBackup is
re-created beside an empty cluster, once without annotations and once as a backup tool restores it."""

import pytest
from tests.e2e.cluster import Object, until
from tests.e2e.raftcluster import Found
from tests.e2e.scenarios.backups import ask, of, succeeded


@pytest.mark.timeout(900)
def test_a_backup_reports_a_quota_and_is_found_again_after_it_was_recreated(found: Found) -> None:
    cluster = found("recorded")
    kube, where = cluster.kube, ("-n", cluster.namespace)

    def apply(kind: str, name: str, spec: Object) -> None:
        meta = {"name": name, "namespace": cluster.namespace}
        kube.apply({"apiVersion": "v1", "kind": kind, "metadata": meta, "spec": spec})

    def backup() -> Object:
        return kube.get("raftbackup", "one", *where)

    def recreate(manifest: Object) -> Object:
        kube.create(manifest)
        until("the backup is found", lambda: backup().get("status", {}).get("location"), 120)
        assert not kube.find("job", "one-take", *where)
        return backup()

    claim_spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    apply("PersistentVolumeClaim", "backups", claim_spec)
    assert ask("PUT", cluster, b"1").status_code == 201
    try:
        apply("ResourceQuota", "small", {"hard": {"limits.cpu": "300m"}})
        until("the quota is active", lambda: kube.get("resourcequota", "small", *where).get("status"), 60)
        kube.apply(of(cluster, "RaftBackup", "one"))
        until("the quota is reported", lambda: "exceeded quota" in kube.kubectl("get", "raftbackups", *where), 90)
        cluster.change(job={"resources": {"limits": {"cpu": "300m", "memory": "384Mi"}}})
        until("the backup has succeeded", lambda: succeeded(backup()), 240)
        kube.kubectl("delete", "resourcequota", "small", *where)
        first = backup()
        until("the cluster names it", lambda: cluster.get()["status"].get("lastBackup", {}).get("name") == "one", 60)

        kube.kubectl("delete", "raftbackup", "one", "--cascade=foreground", *where)
        cluster.remove()
        cluster = found("recorded")
        again = recreate(of(cluster, "RaftBackup", "one"))
        assert again["status"]["location"] == first["status"]["location"]
        assert "NotTaken" in kube.kubectl("get", "raftbackups", *where)

        kube.kubectl("delete", "raftbackup", "one", "--cascade=foreground", *where)
        exported = of(cluster, "RaftBackup", "one", deletionPolicy="Delete")
        exported["metadata"] |= {"annotations": first["metadata"]["annotations"]}
        exported["metadata"] |= {"finalizers": ["oarlock.dev/stored-backup"], "labels": {"velero.io/restore-name": "a"}}
        assert recreate(exported)["status"]["sha256"] == first["status"]["sha256"]
        assert succeeded(backup())
        kube.kubectl("delete", "raftbackup", "one", *where, "--timeout=120s")

        kube.create(exported)
        until("the stored backup is gone", lambda: "NotFound" in kube.kubectl("get", "raftbackups", *where), 120)
    finally:
        kube.kubectl("delete", "resourcequota", "small", "--ignore-not-found", *where)
        kube.kubectl("delete", "raftbackups", "--all", *where, "--timeout=150s")
        kube.kubectl("delete", "pvc", "backups", *where, "--wait=false")
