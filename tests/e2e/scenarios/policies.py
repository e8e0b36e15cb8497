"""A production cluster is created, updated and repaired under policies that require a label and rewrite images.

The images in the values exist only under the rewritten names, so no member starts unless the policy works.
"""

import json
import time
from pathlib import Path

import pytest
from tests.charts.rendering import CLUSTER, PRODUCTION, Helm
from tests.e2e import audit
from tests.e2e.cluster import IMAGES, Kubernetes, Object, until
from tests.e2e.raftcluster import RaftCluster
from tests.e2e.scenarios.production import WAIT, User
from tests.e2e.scenarios.rolling_update import images
from tests.e2e.shell import Shell
from tests.support import openshift

from oarlock_operator import names

HOME = "policies"
WHERE = ("-n", HOME)
REQUESTED = "localhost/upstream/node"
MIRROR = IMAGES["node"].rpartition(":")[0]
VALUES = ("-f", PRODUCTION, f"--set=image.repository={REQUESTED},minReadySeconds=2,dnsCacheSeconds=0")
LABELED = (
    *("pods", "services", "secrets", "configmaps", "persistentvolumeclaims", "statefulsets", "deployments", "jobs"),
    *("poddisruptionbudgets", "networkpolicies", "leases"),
    *("raftclusters", "raftusers", "raftbackups", "raftbackupschedules"),
)
QUIET_SECONDS = 35  # longer than the operator's longest backoff


def build_policy(kind: str, name: str, resources: tuple[str, ...], **spec: object) -> list[Object]:
    rule = {"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE", "UPDATE"], "resources": resources}
    namespaces = {"matchLabels": {"kubernetes.io/metadata.name": HOME}}
    spec["matchConstraints"] = {"resourceRules": [rule | {"scope": "Namespaced"}], "namespaceSelector": namespaces}
    binding = {"policyName": name, **({"validationActions": ["Deny"]} if kind == "Validating" else {})}
    head = {"apiVersion": openshift.API, "metadata": {"name": name}}
    return [
        {**head, "kind": f"{kind}AdmissionPolicy", "spec": spec},
        {**head, "kind": f"{kind}AdmissionPolicyBinding", "spec": binding},
    ]


def rewrite_images(name: str, resources: tuple[str, ...], pod_spec: str) -> list[Object]:
    path = f"/{pod_spec.replace('.', '/')}/containers/0/image"
    image = f'string(object.{pod_spec}.containers[0].image).replace("{REQUESTED}", "{MIRROR}")'
    patch = {"expression": f'[JSONPatch{{op: "replace", path: "{path}", value: {image}}}]'}
    mutations = [{"patchType": "JSONPatch", "jsonPatch": patch}]
    return build_policy("Mutating", name, resources, mutations=mutations, reinvocationPolicy="Never")


def dry_run(kube: Kubernetes, *arguments: str) -> str:
    """Returns the admitted object, or the reason for its rejection."""
    try:
        return kube.kubectl(*arguments, *WHERE, f"--image={REQUESTED}:1", "--dry-run=server", "-o", "json")
    except RuntimeError as error:
        return str(error)


@pytest.fixture
def db(installed: Kubernetes) -> RaftCluster:
    """A cluster that is not installed yet. The policies apply only to its namespace."""
    kube = installed
    kube.kubectl("create", "namespace", HOME)
    kube.kubectl("create", "quota", "balancers", *WHERE, "--hard=services.loadbalancers=0")
    until("the CA of Kubernetes is published", lambda: kube.find("configmap", "kube-root-ca.crt", *WHERE), 60)
    kube.apply(
        *rewrite_images("mirror-templates", ("statefulsets", "deployments"), "spec.template.spec"),
        *rewrite_images("mirror-pods", ("pods",), "spec"),
    )
    until("templates are rewritten", lambda: MIRROR in dry_run(kube, "create", "deployment", "probe"), 60)
    until("Pods are rewritten", lambda: MIRROR in dry_run(kube, "run", "probe"), 60)
    check = {"expression": "has(object.metadata.labels) && 'team' in object.metadata.labels", "message": "no team"}
    exempt = {"name": "not-helm", "expression": "!object.metadata.name.startsWith('sh.helm.release.')"}
    kube.apply(*build_policy("Validating", "require-team", LABELED, validations=[check], matchConditions=[exempt]))
    until("the label is required", lambda: "no team" in dry_run(kube, "run", "probe"), 60)
    until("the quota is counted", lambda: kube.get("quota", "balancers", *WHERE)["status"].get("used"), 60)
    return RaftCluster(kube, "db", HOME)


def list_writes(kube: Kubernetes) -> list[str]:
    """Returns the operator's writes to the namespace's child objects, including rejected ones."""
    events = map(json.loads, (kube.state / "audit.log").read_text().split("\n")[:-1])
    return [
        f"{event['verb']} {target['resource']}/{target.get('name')}"
        for event in events
        if event["user"]["username"] == audit.INSTALLED
        and event["verb"] in ("create", "update", "patch", "delete")
        and "dryRun" not in event["requestURI"]
        and event.get("responseStatus", {}).get("code") != 429  # The budget has delayed an eviction.
        and (target := event.get("objectRef", {})).get("namespace") == HOME
        and target["resource"] not in ("leases", "events", "jobs", "raftbackups")  # A scheduled backup may be due.
        and target.get("subresource") != "status"
    ]


def count_restarts(db: RaftCluster) -> int:
    crashes = sum(status["restartCount"] for pod in db.pods() for status in pod["status"]["containerStatuses"])
    return int(crashes) + sum(" pods/" in write for write in list_writes(db.kube))


def read_uids(*objects: Object) -> dict[str, str]:
    return {manifest["metadata"]["name"]: manifest["metadata"]["uid"] for manifest in objects}


@pytest.mark.timeout(900)
def test_production_cluster_is_created_updated_and_repaired(db: RaftCluster, tmp_path: Path) -> None:
    kube, helm = db.kube, Helm(db.kube.kubeconfig, HOME)
    release = ("db", CLUSTER, *VALUES, *WAIT)
    helm("install", *release, "--set=commonLabels.team=a,commonLabels.temporary=a")
    app = User(db, "db-user-app", tmp_path)
    assert app.etcdctl("password", "put", "app/key", "value") == "OK"
    assert (images(db), count_restarts(db)) == ({IMAGES["node"]}, 0)
    assert "StatefulSet/db (spec.template.spec.containers[0].image)" in db.condition("Progressing")[1]
    for key in ("app.kubernetes.io/name", "oarlock.dev/cluster"):
        with pytest.raises(RuntimeError, match="reserved for the operator"):
            db.change(commonLabels={key: "other"})

    with pytest.raises(RuntimeError, match="a key must have"):
        db.change(commonLabels={"two words": "a"})

    volumes = read_uids(*db.claims().values())
    helm("upgrade", *release, "--set=commonLabels.team=b,resources.limits.memory=1100Mi")
    outdated = ("pods,pvc,secrets,services,statefulsets,leases", *WHERE, "-l", "temporary,!job-name")
    until("the removed label is gone", lambda: not kube.get(*outdated)["items"], 60)
    db.wait_members(3, 60)
    assert (read_uids(*db.claims().values()), count_restarts(db)) == (volumes, 3)

    db.change(service={"type": "LoadBalancer"})
    until("the quota is reported", lambda: "Service/db (spec.type)" in db.condition("Progressing")[1], 60)
    before, lost = read_uids(*db.pods()), db.member("db-2")["nodeID"]
    kube.kubectl("delete", "pvc/data-db-2", "pod/db-2", *WHERE, "--wait=false")
    until("the member is replaced", lambda: db.member("db-2").get("nodeID", lost) != lost, 180)
    db.wait_members(3, 120)
    assert "exceeded quota" in db.condition("Progressing")[1]
    assert {claim["metadata"]["labels"]["team"] for claim in db.claims().values()} == {"b"}

    db.change(service=None)
    until("the cluster is idle", lambda: db.condition("Progressing")[1].startswith("Idle"), 60)
    Shell(kube, tmp_path).check(f"kubectl raft backup db -n {HOME}")
    writes = len(list_writes(kube))
    time.sleep(QUIET_SECONDS)
    assert list_writes(kube)[writes:] == []
    assert [name for name, uid in read_uids(*db.pods()).items() if uid != before[name]] == ["db-2"]
    assert app.etcdctl("password", "get", "app/key", "--print-value-only") == "value"

    kube.kubectl("annotate", "raft/db", *WHERE, f"{names.PAUSED_ANNOTATION}=true")
    kube.kubectl("delete", "secret", names.ca_secret("db"), names.certificate_secret("db"), *WHERE)
    kube.kubectl("annotate", "raft/db", *WHERE, f"{names.PAUSED_ANNOTATION}-")
    command = until("the remedy is reported", lambda: db.condition("Degraded")[1].partition("in Bash: ")[2], 60)
    Shell(kube, tmp_path).check(command)
    until("the Secret is restored", lambda: db.condition("Degraded")[1].startswith("CAReplaced"), 60)
    assert app.etcdctl("password", "put", "app/key", "new") == "OK"
