"""Installs the production example with Helm, and upgrades both charts of release 0.7.0.

The tests of `TestExample` run in order and share one release. Clients get nothing but a RaftUser's Secret.
"""

import asyncio
import json
import re
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from tests.charts.rendering import CLUSTER, OPERATOR, PRODUCTION, Helm
from tests.e2e import operators
from tests.e2e.cluster import IMAGES, Kubernetes, Object, until
from tests.e2e.logs import LogKeeper
from tests.e2e.raftcluster import RaftCluster
from tests.e2e.scenarios.backups import succeeded
from tests.e2e.scenarios.downgrades import load
from tests.e2e.scenarios.rolling_update import images, rolling
from tests.e2e.service_clients import PAUSE_SECONDS, with_cluster_dns
from tests.etcd.restarts import workloads
from tests.support.releases import V0_7_0
from tools.images import build

NODE_IMAGE = IMAGES["node"]
WAIT = ("--wait", "--timeout=5m")
OPERATOR_FLAGS = ("-n", operators.NAMESPACE, *WAIT)
METHODS = ("password", "certificate")
CERTIFICATES = "--set=tls.mode=Required,tls.userCertificates=true"
VALUES = ("-f", PRODUCTION, CERTIFICATES, "--set=users.app.clientCertificate=true")

pytestmark = pytest.mark.timeout(900)


class User:
    """A copy of a RaftUser's Secret, with one file for each key as in a Pod's volume."""

    def __init__(self, cluster: RaftCluster, name: str, parent: Path) -> None:
        self.kube, self.directory = cluster.kube, parent / name
        self.data = cluster.secret(name)
        self.directory.mkdir(exist_ok=True)
        for key, value in self.data.items():
            (self.directory / key).write_text(value)

    def etcdctl(self, method: str, *arguments: str) -> str:
        """Runs etcdctl once. Returns its output if it succeeds, and its error message otherwise."""
        flags = [
            f"--endpoints={self.data['endpoint']}",
            "--cacert=ca.crt",
            "--dial-timeout=20s",
            "--command-timeout=20s",
        ]
        if method == "password":
            flags.append(f"--user={self.data['username']}:{self.data['password']}")
        elif method == "certificate":
            flags += ["--cert=tls.crt", "--key=tls.key"]
        command = [*with_cluster_dns(self.kube), "etcdctl", *flags, *arguments]
        done = subprocess.run(command, cwd=self.directory, capture_output=True, text=True, timeout=60)
        return (done.stderr if done.returncode else done.stdout).strip()


@pytest.fixture(scope="class")
def db(kube: Kubernetes, logs: LogKeeper, request: pytest.FixtureRequest) -> RaftCluster:
    """A cluster that is not installed yet, in a new namespace with restricted Pod Security."""
    name, labels = request.cls.namespace, {"pod-security.kubernetes.io/enforce": "restricted"}
    kube.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
    return RaftCluster(kube, "db", name)


@pytest.fixture(scope="class")
def helm(db: RaftCluster) -> Iterator[Helm]:
    client = Helm(db.kube.kubeconfig, db.namespace)
    yield client
    client("uninstall", "oarlock", "--ignore-not-found", *OPERATOR_FLAGS)


def backups(db: RaftCluster) -> list[Object]:
    return [backup for backup in db.kube.get("raftbackups", "-n", db.namespace)["items"] if succeeded(backup)]


class TestExample:
    namespace = "shop"

    def test_etcdctl_works_as_soon_as_the_installation_returns(
        self, helm: Helm, db: RaftCluster, tmp_path: Path
    ) -> None:
        helm("install", "oarlock", OPERATOR, "--create-namespace", *OPERATOR_FLAGS)
        started = time.monotonic()
        helm("install", "db", CLUSTER, *VALUES, *WAIT)
        print(f"the installation took {time.monotonic() - started:.0f} s")
        app, reports = (User(db, f"db-user-{key}", tmp_path) for key in ("app", "reports"))
        assert "user name is empty" in app.etcdctl("anonymous", "put", "app/key", "value")
        for method in METHODS:
            assert app.etcdctl(method, "put", "app/key", method) == "OK"
            assert reports.etcdctl("password", "get", "app/key", "--print-value-only") == method
            assert "permission denied" in app.etcdctl(method, "put", "other", "value")
        assert "permission denied" in reports.etcdctl("password", "put", "app/key", "value")
        assert len(db.ready_pods()) == 3
        policy = db.kube.get("networkpolicy", "db-members", "-n", db.namespace)
        assert all(rule.get("from") for rule in policy["spec"]["ingress"])

    def test_helm_test_passes(self, helm: Helm) -> None:
        assert "a test key was written and read back" in helm("test", "db", "--logs")

    def test_schedule_stores_a_backup_on_the_volume(self, helm: Helm, db: RaftCluster) -> None:
        helm("upgrade", "db", CLUSTER, *VALUES, "--set=backupSchedule.schedule=* * * * *", *WAIT)
        backup, *_ = until("a backup is stored", lambda: backups(db), 240, 2)
        assert backup["status"]["location"].startswith("pvc://db-backups/")
        helm("rollback", "db", "1", *WAIT)

    async def test_crashing_image_is_rolled_back_unnoticed(self, helm: Helm, db: RaftCluster, tmp_path: Path) -> None:
        (tmp_path / "Dockerfile").write_text(f"FROM {NODE_IMAGE}\nENV OARLOCK_MACHINE=missing:Machine\n")
        db.kube.load(build.user_archive(tmp_path, "localhost/oarlock/node:crashing"))
        app = User(db, "db-user-app", tmp_path)
        settings = workloads.Settings(
            [app.data["endpoint"]],
            "app/clients/",
            username=app.data["username"],
            token=app.data["password"],
            ca_file=str(app.directory / "ca.crt"),
            pause_seconds=PAUSE_SECONDS,
        )
        upgrade = ("upgrade", "db", CLUSTER, *VALUES, "--set=image.tag=crashing", "--rollback-on-failure")
        async with workloads.undisturbed(settings, wrapper=with_cluster_dns(db.kube)) as clients:
            clients.note("helm upgrade starts")
            done = await asyncio.to_thread(helm.run, *upgrade)
            clients.note(done.stderr)
            assert done.returncode != 0
            assert "has been rolled back" in done.stderr
            assert "crashed" in done.stderr
            assert "deadline exceeded" not in done.stderr
            assert db.get()["spec"]["image"] == NODE_IMAGE
            assert (images(db), len(db.ready_pods())) == ({NODE_IMAGE}, 3)
        assert json.loads(helm("history", "db", "-o", "json"))[-1]["status"] == "deployed"

    def test_user_who_is_removed_from_the_values_loses_access(
        self, helm: Helm, db: RaftCluster, tmp_path: Path
    ) -> None:
        app, reports = (User(db, f"db-user-{key}", tmp_path) for key in ("app", "reports"))
        values, pods = yaml.safe_load(PRODUCTION.read_text()), db.ready_pods()
        del values["users"]["app"]
        (tmp_path / "values.yaml").write_text(json.dumps(values))
        helm("upgrade", "db", CLUSTER, "-f", tmp_path / "values.yaml", CERTIFICATES, *WAIT)
        # Helm does not wait for the objects that an upgrade deletes.
        for method in METHODS:
            until(f"the {method} is rejected", lambda m=method: "Error: " in app.etcdctl(m, "get", "app/key"), 60)
        assert "authentication failed" in app.etcdctl("password", "put", "app/key", "revoked")
        assert re.search("Unauthenticated|PermissionDenied", app.etcdctl("certificate", "put", "app/key", "revoked"))
        assert reports.etcdctl("password", "get", "app/key", "--print-value-only") == METHODS[-1]
        assert db.ready_pods() == pods

    def test_uninstalling_keeps_the_backups(self, helm: Helm, db: RaftCluster) -> None:
        name = backups(db)[0]["metadata"]["name"]
        helm("uninstall", "db", *WAIT)
        until("the members stop", lambda: not db.pods(), 60)
        for kept in ("pvc/db-backups", f"raftbackup/{name}"):
            assert "deletionTimestamp" not in db.kube.get(kept, "-n", db.namespace)["metadata"]


class TestRelease:
    namespace = "released"

    def test_both_charts_upgrade_with_unchanged_values(self, helm: Helm, db: RaftCluster, tmp_path: Path) -> None:
        kube, charts = db.kube, tmp_path / "release/charts"
        tag = load(kube, V0_7_0, charts.parent, *IMAGES)
        for file in charts.glob("*/Chart.yaml"):  # The charts use their appVersion as the default image tag.
            file.write_text(json.dumps(yaml.safe_load(file.read_text()) | {"appVersion": tag}))
        helm("install", "oarlock", charts / OPERATOR.name, "--create-namespace", *OPERATOR_FLAGS)
        values = "--set=image.repository=localhost/oarlock/node,storage.size=1Gi,tls.mode=Required,auth.enabled=true"
        helm("install", "db", charts / CLUSTER.name, values, *WAIT)
        spec = {"cluster": {"name": "db"}, "read": [""], "write": [""]}
        metadata = {"name": "web", "namespace": db.namespace}
        kube.apply({"apiVersion": "oarlock.dev/v1alpha1", "kind": "RaftUser", "metadata": metadata, "spec": spec})
        db.wait_members(3, 180)
        kube.kubectl("wait", "raftuser/web", "-n", db.namespace, "--for=condition=Ready", "--timeout=90s")
        web = User(db, "web", tmp_path)
        until("the first write", lambda: web.etcdctl("password", "put", "greeting", "hello") == "OK", 60)
        pods, members = db.ready_pods(), {member["nodeID"] for member in db.get()["status"]["members"]}

        holder = operators.holder(kube, db.name, db.namespace)
        helm("upgrade", "oarlock", OPERATOR, "--reuse-values", *OPERATOR_FLAGS)
        until("the new operator", lambda: operators.holder(kube, db.name, db.namespace) not in ("", holder), 120)
        time.sleep(15)
        assert User(db, "web", tmp_path).data == web.data
        assert (db.ready_pods(), images(db), rolling(db)) == (pods, {f"localhost/oarlock/node:{tag}"}, False)

        helm("upgrade", "db", CLUSTER, "--reuse-values", *WAIT)
        assert (images(db), len(db.ready_pods()), rolling(db)) == ({NODE_IMAGE}, 3, False)
        assert {member["nodeID"] for member in db.get()["status"]["members"]} == members
        assert web.etcdctl("password", "get", "greeting", "--print-value-only") == "hello"
        helm("test", "oarlock", "-n", operators.NAMESPACE)
        helm("test", "db")
