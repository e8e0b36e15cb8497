"""Follows docs/run/backup.md, with an S3 server on the bridge of the tests' Kubernetes."""

import json
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import httpx
import pyrage
import pytest
from tests.e2e.cluster import Kubernetes, Object, until
from tests.e2e.prometheus import scraping
from tests.e2e.raftcluster import RaftCluster, manifest
from tests.e2e.scenarios.machines import image, update
from tests.e2e.scenarios.restore_from_store import BRIDGE, create_namespace, start
from tests.e2e.shell import Shell
from tests.e2e.velero_imitation import without_identity
from tests.s3 import server
from tests.support import grafana
from tests.support.process_cluster import free_ports

PROD, COPY, JOBS = "archive-prod", "archive-copy", "archive-jobs"
SECONDS = 240


@pytest.fixture
def shell(installed: Kubernetes, tmp_path: Path) -> Iterator[Shell]:
    yield Shell(installed, tmp_path)
    installed.kubectl("delete", "namespace", PROD, COPY, JOBS, "--ignore-not-found", "--timeout=240s")


def request(cluster: RaftCluster, method: str, path: str, **options: Any) -> httpx.Response:
    return cluster.request(method, f"/v1/{path}", timeout=60, **options).raise_for_status()


def put(cluster: RaftCluster, value: str) -> int:
    return int(request(cluster, "PUT", "kv/app/key", content=value).json()["revision"])


def get(cluster: RaftCluster) -> str:
    return request(cluster, "GET", "kv/app/key").text


def wait_for_reason(cluster: RaftCluster, reason: str) -> None:
    until(f"Archiving is {reason}", lambda: cluster.condition("Archiving")[1].startswith(reason), SECONDS, 2)


def archivers(cluster: RaftCluster) -> list[Object]:
    selector = f"oarlock.dev/archiver-of={cluster.name}"
    return list(cluster.kube.get("pods", "-n", cluster.namespace, "-l", selector)["items"])


def archiver_address(cluster: RaftCluster) -> str:
    wait_for_reason(cluster, "UpToDate")
    until("one archiver is left", lambda: len(archivers(cluster)) == 1, SECONDS, 2)
    return f"{archivers(cluster)[0]['status']['podIP']}:2382"


def wait_until_archived(cluster: RaftCluster) -> None:
    """Waits until the archive has every write that was acknowledged before this call."""
    started_at, url = datetime.now(UTC), f"http://{archiver_address(cluster)}/status"

    def is_archived() -> bool:
        elapsed_seconds = (datetime.now(UTC) - started_at).total_seconds()
        lag_seconds = httpx.get(url, timeout=30, trust_env=False).json()["lag_seconds"]
        return lag_seconds is not None and lag_seconds < elapsed_seconds

    until("the writes are archived", is_archived, SECONDS)


def check_dashboard(cluster: RaftCluster, directory: Path) -> None:
    started_at, targets = (
        datetime.now(UTC).timestamp(),
        {archivers(cluster)[0]["metadata"]["name"]: archiver_address(cluster)},
    )
    with scraping(directory, {"members": targets}) as prometheus:
        until("several scrapes", lambda: prometheus.ask("count_over_time(oarlock_archive_gaps[5m]) > 4"), SECONDS)
        queries = [query for query in grafana.queries() if query.of_archiver]
        values = {"namespace": "default", "cluster": cluster.name, "rate_interval": "5m"}
        assert queries
        assert grafana.complaints(prometheus, queries, values, started_at, datetime.now(UTC).timestamp()) == []


def check_copy_leaves_the_archive_alone(original: RaftCluster, bucket: Path) -> None:
    """The copied Deployment starts with the original's Secrets, before there is a RaftCluster for the operator."""
    kube, copy = original.kube, RaftCluster(original.kube, "db", COPY)
    kube.kubectl("create", "namespace", COPY)
    for live in kube.get("secrets,deployments", "-n", PROD)["items"]:
        kube.create(without_identity(live, COPY))
    until("the copied archiver exits", lambda: "it was copied from" in json.dumps(archivers(copy)), SECONDS, 2)
    original.change(hibernated=True)
    wait_for_reason(original, "Hibernated")
    until("the archiver has stopped", lambda: not archivers(original), SECONDS, 2)
    assert original.get()["status"]["archive"]["latestTime"]

    before = sorted(bucket.rglob("*"))
    assert any(path.name == "owner.txt" for path in before)
    kube.apply(manifest("db", COPY, **original.get()["spec"] | {"hibernated": False}))
    wait_for_reason(copy, "NotOwner")
    copy.wait_available(SECONDS)
    put(copy, "written by the copy")
    copy.change(archive=None)
    until("the archiver is removed", lambda: not archivers(copy) and "archive" not in copy.get()["status"], SECONDS, 2)
    assert sorted(bucket.rglob("*")) == before
    kube.kubectl("delete", "namespace", COPY, "--wait=false")


@pytest.mark.timeout(1500, func_only=True)
def test_encrypted_archive_serves_undo_and_restores(installed: Kubernetes, shell: Shell, tmp_path: Path) -> None:
    kube, identity, key = installed, pyrage.x25519.Identity.generate(), tmp_path / "key.txt"
    key.write_text(str(identity))
    store_key = f"kubectl create secret generic archive-key --from-file=identity={key} -n {PROD}"
    restore = f"kubectl raft restore db -n {PROD} --identity-secret archive-key --yes"
    with server.serving(tmp_path / "s3", free_ports(1)[0], host=BRIDGE) as s3:
        s3.request("PUT", "/backups")
        credentials = s3.user("writer", "backups", "s3:ListBucket", "s3:GetObject", "s3:PutObject", "s3:DeleteObject")
        create_namespace(kube, PROD, credentials)
        db = start(kube, PROD)
        member = db.pods()[0]["metadata"]["uid"]
        bucket = {"bucket": "backups", "prefix": "archive/db", "endpoint": s3.url, "credentialsSecretName": "s3"}
        db.change(archive={"destination": {"s3": bucket}, "encryptTo": [str(identity.to_public())]})
        wait_for_reason(db, "UpToDate")
        assert db.pods()[0]["metadata"]["uid"] == member
        assert "s3://backups/archive/db, restorable from 20" in shell.check(f"kubectl raft status db -n {PROD}")
        check_dashboard(db, tmp_path)

        good_revision = put(db, "good")
        good_time = datetime.now(UTC).isoformat()
        request(db, "DELETE", "kv/app/key")
        wait_until_archived(db)
        in_pod, with_key = f"kubectl exec -i deploy/db-archiver -n {PROD} --", "--identity /dev/stdin"
        assert "restorable" in shell.check(f"{in_pod} oarlock archive list < /dev/null")
        assert "delete\tapp/key" in shell.check(f"{in_pod} oarlock archive log --deleted {with_key} < {key}")
        undo = f'oarlock undo app/ --archive "$OARLOCK_ARCHIVE" --revision {good_revision} --yes {with_key}'
        shell.check(f"{in_pod} sh -c 'OARLOCK_CLIENT_TOKEN=$(cat /run/oarlock/client-token) {undo}' < {key}")
        assert get(db) == "good"

        bad_revision = put(db, "bad")
        shell.check(store_key)
        assert "nearest restorable point" in shell.run(f"{restore} --time '1h ago'").stderr
        assert (db.pods()[0]["metadata"]["uid"], get(db)) == (member, "bad")
        shell.check(f"{restore} --time {good_time}")
        assert get(db) == "good"
        wait_for_reason(db, "UpToDate")
        last_revision = put(db, "after the restore")
        assert last_revision > bad_revision
        wait_until_archived(db)

        check_copy_leaves_the_archive_alone(db, next((tmp_path / "s3").rglob("archive/db")))

        kube.kubectl("delete", "namespace", PROD, "--timeout=240s")
        create_namespace(kube, PROD, credentials)
        shell.check(store_key)
        shell.check(f"{restore} --archive s3://backups/archive/db --endpoint {s3.url} --credentials s3 --latest")
        assert (get(db), db.get()["spec"]["tls"]["mode"]) == ("after the restore", "Required")
        assert put(db, "again") > last_revision
        wait_for_reason(db, "UpToDate")

        shell.check(f"{in_pod} oarlock archive take-over --owner elsewhere --force < /dev/null")
        wait_for_reason(db, "NotOwner")
        assert "ArchiveFailing" in shell.check(f"kubectl get raft db -n {PROD}")
        command = db.condition("Archiving")[1].partition("run: ")[2]
        assert "--force" in shell.run(command).stderr
        shell.check(f"{command} --force")
        wait_for_reason(db, "UpToDate")


@pytest.mark.timeout(1200, func_only=True)
def test_job_queue_is_restored_across_a_migration(installed: Kubernetes, shell: Shell, tmp_path: Path) -> None:
    """The only base has version 1 of the class. The replay runs in the operator's image, which has neither version."""
    kube = installed
    first, second = (image(kube, tmp_path / f"v{version}", version) for version in (1, 2))
    create_namespace(kube, JOBS, {})
    size = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "320Mi"}}}
    meta = {"name": "archive", "namespace": JOBS}
    kube.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": meta, "spec": size})
    archive = {"destination": {"persistentVolumeClaim": {"claimName": "archive", "path": "db"}}}
    db = start(kube, JOBS, image=first, archive=archive)
    wait_for_reason(db, "UpToDate")

    def do(cluster: RaftCluster, command: str, **arguments: object) -> Any:
        return request(cluster, "POST", f"commands/{command}", json=arguments).json()["result"]

    do(db, "put", payload="old")
    job = do(db, "take", worker="steady", timeout_seconds=3600)
    update(db, second)
    until("version 2 is active", lambda: db.get()["status"].get("machineVersion") == 2, SECONDS, 2)
    assert do(db, "annotate", id=job["id"], note=" kept") == "OLD kept"
    moment = datetime.now(UTC).isoformat()
    do(db, "annotate", id=job["id"], note=" lost")
    kube.kubectl("annotate", "raft/db", "-n", JOBS, "oarlock.dev/rotate-token=1")
    until("the token is rotated", lambda: db.get()["status"]["rotateToken"] == "1", 2 * SECONDS, 2)
    do(db, "finish", id=job["id"], receipt=job["receipt"])
    wait_until_archived(db)
    listing = json.loads(shell.check(f"kubectl exec deploy/db-archiver -n {JOBS} -- oarlock archive list -o json"))
    assert [(timeline["bases"], timeline["gaps"]) for timeline in listing["timelines"]] == [(1, [])]

    shell.check(f"kubectl raft restore copy -n {JOBS} --archive db --time {moment}")
    copy = RaftCluster(kube, "copy", JOBS)
    assert "archive" not in copy.get()["spec"]
    assert do(copy, "annotate", id=job["id"], note="!") == "OLD kept!"
    do(copy, "finish", id=job["id"], receipt=job["receipt"])
