"""A cluster that states no security setting requires TLS and a token, works with every tool, and is never weakened.

The rotation of the application's token takes several minutes, so it continues while the other tests run.
"""

import contextlib
import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from tests.charts.rendering import CLUSTER, Helm
from tests.e2e import application
from tests.e2e.anonymous_client import check_closed, never_served
from tests.e2e.cluster import ROOT, Kubernetes, Object, until
from tests.e2e.pod_support import CREDENTIALS
from tests.e2e.prometheus import scraping
from tests.e2e.raftcluster import NO_AUTH, NO_TLS, Found, RaftCluster, manifest
from tests.e2e.scenarios import archive, readme
from tests.e2e.scenarios.recreate import delete
from tests.e2e.scenarios.restore_from_store import ask, back_up
from tests.e2e.scenarios.sick_members import is_idle
from tests.e2e.scenarios.storage import containers
from tests.e2e.shell import Shell

from oarlock_operator import names

pytestmark = pytest.mark.timeout(900)

SAMPLE = ROOT / "manifests/samples/three.yaml"
OVERLAP_SECONDS = 600  # The old token must be revoked within this time after a planned rotation.
CLIENTS = [{"podSelector": {"matchLabels": {"app": "web"}}}]


@pytest.fixture(scope="module")
def shell(installed: Kubernetes, tmp_path_factory: pytest.TempPathFactory) -> Shell:
    return Shell(installed, tmp_path_factory.mktemp("shell"))


@pytest.fixture(scope="module")
def sample(installed: Kubernetes, shell: Shell) -> RaftCluster:
    """Follows the README, while an anonymous client tries every Pod."""
    cluster = RaftCluster(installed, "three")
    with never_served(cluster):
        readme.follow(shell, cluster)
    ready, available = cluster.measure_startup()
    print(f"After kubectl apply, all five Pods were Ready in {ready:.0f} s, and Available took {available:.0f} s.")
    application.deploy(cluster)
    return cluster


@dataclass(frozen=True)
class Rotation:
    old_token: str
    writer: contextlib.ExitStack  # Closing it stops the application's client, and checks its calls.


@pytest.fixture(scope="module")
def rotation(sample: RaftCluster, shell: Shell) -> Iterator[Rotation]:
    with contextlib.ExitStack() as writer:
        writer.enter_context(application.writing(sample))
        old_token = sample.secret(application.NAME)["token"]
        shell.check(f'kubectl annotate raftuser/web {names.ROTATE_ANNOTATION}="$(date -Is)" --overwrite')
        yield Rotation(old_token, writer)


def write_with(cluster: RaftCluster, token: str) -> int:
    path = f"/v1/kv/{application.writable_key(cluster)}-by-the-test"
    return cluster.access().with_token(token).request("PUT", path).status_code


def check_secure(cluster: RaftCluster) -> None:
    until("the operator has seen the spec, and is idle", lambda: is_idle(cluster), 120)
    cluster.wait_for_reason("Secure", "Secured", 60)
    security = cluster.get()["status"]["security"]
    assert (security["tls"]["mode"], security["auth"]["enabled"]) == ("Required", True)
    check_closed(cluster)


def check_application_never_crashed(cluster: RaftCluster) -> None:
    (pod,) = cluster.kube.get("pods", "-l", "app=web")["items"]
    (container,) = pod["status"]["containerStatuses"]
    assert (container["restartCount"], container["ready"]) == (0, True), container


def create_claim(kube: Kubernetes, name: str) -> Object:
    """Returns a destination on a new PersistentVolumeClaim."""
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "320Mi"}}}
    kube.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec})
    return {"persistentVolumeClaim": {"claimName": name, "path": "raft"}}


def test_the_readme_and_the_sample_application_work_at_the_first_attempt(sample: RaftCluster, shell: Shell) -> None:
    shell.check("kubectl exec three-0 -- oarlock put greeting hello")
    assert shell.check("kubectl exec three-1 -- oarlock get greeting").strip() == "hello"
    key = application.writable_key(sample)
    shell.check(f"kubectl exec deployment/web -- oarlock put {key} value")
    assert sample.request("GET", f"/v1/kv/{key}").text == "value"
    assert "may not write" in shell.run("kubectl exec deployment/web -- oarlock put greeting other").stderr
    until("the application writes", lambda: sample.request("GET", "/v1/kv/app/heartbeat").is_success, 30)
    check_application_never_crashed(sample)

    spec = sample.get()["spec"]
    assert (spec["tls"]["mode"], spec["auth"]["enabled"]) == ("Required", True)
    check_secure(sample)


def test_a_rotated_token_works_as_soon_as_it_is_in_the_secret(sample: RaftCluster, rotation: Rotation) -> None:
    until("a new token", lambda: sample.secret(application.NAME)["token"] != rotation.old_token, 90, 0.1)
    assert write_with(sample, sample.secret(application.NAME)["token"]) == 201
    assert write_with(sample, rotation.old_token) == 200


def test_prometheus_scrapes_without_credentials(sample: RaftCluster, tmp_path: Path) -> None:
    targets = {name: f"{address}:{names.OPS_PORT}" for name, address in sample.ready_pods().items()}
    with scraping(tmp_path, {"members": targets}) as prometheus:
        prometheus.until("oarlock_raft_term > 0", lambda terms: terms.keys() == targets.keys())


def test_a_backup_and_the_archive_are_restored(installed: Kubernetes, found: Found, shell: Shell) -> None:
    kube = installed
    original = found("saved", replicas=1, archive={"destination": create_claim(kube, "archive")})
    ask(original, "PUT", b"in the backup")
    back_up(original, "secure", create_claim(kube, "backups"))
    ask(original, "PUT", b"only in the archive")
    archive.wait_until_archived(original)
    for name, source, value in (
        ("from-backup", "--from secure", b"in the backup"),
        ("from-archive", "--archive saved --latest", b"only in the archive"),
    ):
        copy = RaftCluster(kube, name)
        shell.check(f"kubectl raft restore {name} {source}")
        assert ask(copy, "GET") == value
        check_secure(copy)
        kube.kubectl("delete", "raftcluster", name)


def test_the_backup_of_an_open_cluster_is_never_served_anonymously(found: Found, shell: Shell) -> None:
    original = found("open", replicas=1, tls=NO_TLS, auth=NO_AUTH)
    kube, restored = original.kube, RaftCluster(original.kube, "closed")
    assert (original.access().scheme, original.access().token) == ("http", "")
    original.wait_for_reason("Secure", "OptedOut", 30)
    ask(original, "PUT", b"was public")
    back_up(original, "open", create_claim(kube, "open-backups"))
    # The plugin would keep the original's opt-out, so only the backup's location is taken from its manifest.
    bootstrap = json.loads(shell.check(f"kubectl raft restore {restored.name} --from open --dry-run"))["spec"][
        "bootstrap"
    ]
    with never_served(restored):
        kube.apply(manifest(restored.name, bootstrap=bootstrap))
        restored.wait_available(180)
        assert ask(restored, "GET") == b"was public"
        restored.wait_members(3, 120)
    check_secure(restored)
    kube.kubectl("delete", "raftcluster", restored.name)


def test_omissions_weaken_nothing_and_applying_again_changes_nothing(installed: Kubernetes, shell: Shell) -> None:
    kube, cluster = installed, RaftCluster(installed, "three", "omitted")
    where = ("-n", cluster.namespace)
    kube.kubectl("create", "namespace", cluster.namespace)
    kube.kubectl("apply", *where, "-f", SAMPLE)
    cluster.wait_available(60)
    cluster.wait_members(3, 60)
    print("A bare cluster was Ready after {:.0f} s, and Available after {:.0f} s.".format(*cluster.measure_startup()))
    assert shell.check(f"kubectl diff -n {cluster.namespace} -f {SAMPLE}") == ""
    ask(cluster, "PUT", b"kept")
    cluster.change(networkPolicy={"clientsFrom": CLIENTS})
    until("the clients are restricted", lambda: restricts_clients(cluster), 60)

    processes = containers(cluster)
    with never_served(cluster, pause_seconds=0.25):
        kube.kubectl("replace", *where, "-f", SAMPLE)
        check_secure(cluster)
        assert (containers(cluster), restricts_clients(cluster)) == (processes, True)

        delete(cluster)
        kube.kubectl("apply", *where, "-f", SAMPLE)
        cluster.wait_available(120)
        cluster.wait_members(3, 120)
    check_secure(cluster)
    assert (ask(cluster, "GET"), restricts_clients(cluster)) == (b"kept", True)
    kube.kubectl("delete", "namespace", cluster.namespace, "--wait=false")


def restricts_clients(cluster: RaftCluster) -> bool:
    rules = cluster.kube.get("networkpolicy", f"{cluster.name}-members", "-n", cluster.namespace)["spec"]["ingress"]
    (rule,) = (one for one in rules if one["ports"][0]["port"] == names.CLIENT_PORT)
    return CLIENTS[0] in rule.get("from", [])


def test_the_chart_is_secure_and_a_rollback_weakens_nothing(installed: Kubernetes) -> None:
    cluster = RaftCluster(installed, "db", "charted")
    helm, wait = Helm(installed.kubeconfig, cluster.namespace), ("--wait", "--timeout=3m")
    release = ("db", CLUSTER, "--set=storage.size=320Mi", *wait)
    with never_served(cluster, pause_seconds=0.25):
        helm("install", *release, "--create-namespace")
        assert "a test key was written and read back" in helm("test", "db", "--logs")
        check_secure(cluster)
        before, processes = cluster.get(), containers(cluster)
        helm("upgrade", *release)
        after = cluster.get()
        assert (after["spec"], after["metadata"]["generation"]) == (before["spec"], before["metadata"]["generation"])

        stated = "--set=tls.mode=Required,auth.enabled=true"
        helm("upgrade", *release, stated, f"--set-json=networkPolicy.clientsFrom={json.dumps(CLIENTS)}")
        until("the clients are restricted", lambda: restricts_clients(cluster), 60)
        helm("rollback", "db", "1", *wait)
        check_secure(cluster)
        assert (containers(cluster), restricts_clients(cluster)) == (processes, True)
    installed.kubectl("delete", "namespace", cluster.namespace, "--wait=false")


def test_the_planned_rotation_fails_no_call(sample: RaftCluster, rotation: Rotation) -> None:
    until("the old token is revoked", lambda: write_with(sample, rotation.old_token) == 401, OVERLAP_SECONDS, 3)
    mounted = sample.kube.kubectl(*application.in_pod(sample, "cat", f"{CREDENTIALS}/token"), stdin="")
    assert mounted == sample.secret(application.NAME)["token"] != rotation.old_token
    rotation.writer.close()
    check_application_never_crashed(sample)
