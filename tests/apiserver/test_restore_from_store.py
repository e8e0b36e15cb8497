"""`kubectl raft backups` and `restore` against a real API server, with no RaftBackup.

There is no Node here. A thread lists a directory for each listing pod, and reports each restore as done.
"""

import asyncio
import json
import re
import shlex
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import yaml
from tests.apiserver.conftest import NUMBERS, Port
from tests.apiserver.server import ApiServer
from tests.apiserver.support import until
from tests.charts.rendering import CLUSTER
from tests.e2e.shell import Shell
from tests.operator.kubectl.support import AVAILABLE, SPEC, entry, put
from tools.programs import helm

from oarlock.object_store.interface import StoreError
from oarlock_kubectl.kubectl import Kubectl
from oarlock_operator import names
from oarlock_operator.api.spec import Spec
from oarlock_operator.backups import listing_format
from oarlock_operator.backups.job_protocol import JobOrder, JobOutcome
from oarlock_operator.backups.recorded_spec import record_spec
from oarlock_operator.backups.worker import listing
from oarlock_operator.backups.worker.stores import open_store
from oarlock_operator.controller import act, observe
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.planner.children import TakeFields, plan_children
from oarlock_operator.planner.saved_field_managers import build_managers_patch
from oarlock_operator.planner.secure_defaults import WriteDefaults
from oarlock_operator.state.observed import ObservedState

pytestmark = pytest.mark.long

IMAGE = "--operator-image operator:given"


@dataclass
class Site:
    server: ApiServer
    shell: Shell
    namespace: str
    root: Path
    pods: list[dict[str, Any]]  # that were run
    reinstates_managers: bool = False  # The operator does that before a restore starts.

    def path(self, plural: str) -> str:
        return f"{'/api/v1' if plural == 'pods' else f'/apis/{names.API_VERSION}'}/namespaces/{self.namespace}/{plural}"

    def items(self, plural: str) -> list[dict[str, Any]]:
        found: list[dict[str, Any]] = self.server.http.get(self.path(plural)).json()["items"]
        return found

    def raft(self, arguments: str) -> Any:
        return self.shell.run(f"kubectl raft {arguments} -n {self.namespace}")

    def step(self) -> None:
        for pod in self.items("pods"):
            if "containerStatuses" not in pod["status"]:
                self.pods.append(pod)
                container = {"name": "backup", "state": {"terminated": self._run(pod)}}
                self._report("pods", pod, {"phase": "Running", "containerStatuses": [container]})
        for cluster in self.items(names.PLURAL):
            if "bootstrap" in cluster["spec"] and "restore" not in cluster["status"]:
                if self.reinstates_managers and (patch := build_managers_patch(cluster["metadata"])):
                    path, merge = f"{self.path(names.PLURAL)}/three", {"Content-Type": "application/merge-patch+json"}
                    self.server.http.patch(path, json=patch, headers=merge).raise_for_status()
                done = {"reason": "Restored", "message": "Done.", "keys": 3}
                self._report(names.PLURAL, cluster, {"restore": done, "conditions": [AVAILABLE]})

    def _run(self, pod: dict[str, Any]) -> dict[str, Any]:
        order = JobOrder.model_validate_json(pod["spec"]["containers"][0]["env"][0]["value"])
        try:
            entries = asyncio.run(listing.list_entries(open_store(order.destination, "", {}, str(self.root / "claim"))))
        except StoreError as error:
            return {"exitCode": 1, "message": JobOutcome(reason="StorageFailed", message=str(error)).model_dump_json()}
        (self.root / "log").write_text("\n".join(listing_format.encode(entries)))
        return {"exitCode": 0}

    def _report(self, plural: str, thing: dict[str, Any], status: dict[str, Any]) -> None:
        path, merge = f"{self.path(plural)}/{thing['metadata']['name']}/status", "application/merge-patch+json"
        self.server.http.patch(path, json={"status": status}, headers={"Content-Type": merge}).raise_for_status()


@pytest.fixture
def site(server: ApiServer, tmp_path: Path) -> Iterator[Site]:
    namespace = f"test-{next(NUMBERS)}"
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    server.make("/api/v1/namespaces", {"metadata": {"name": namespace, "labels": labels}})
    shell = Shell(SimpleNamespace(binaries=server.binaries, kubeconfig=server.kubeconfig), tmp_path)
    script = tmp_path / "kubectl"  # only a kubelet serves logs
    script.write_text(script.read_text().replace("\n", f'\n[ "$1" = logs ] && exec cat {tmp_path}/log\n', 1))
    made, stop = Site(server, shell, namespace, tmp_path, []), threading.Event()
    spec = record_spec(Spec.model_validate(SPEC))
    for one in (entry(1, f"{namespace}/three"), entry(2, f"{namespace}/three", spec=spec), entry(3, "staging/three")):
        put(tmp_path / "claim/raft", one)

    def work() -> None:
        while not stop.wait(0.1):
            made.step()

    thread = threading.Thread(target=work)
    thread.start()
    yield made
    stop.set()
    thread.join()


def test_a_store_is_listed_by_a_pod_with_the_operators_image(site: Site) -> None:
    labels = {"app.kubernetes.io/name": "oarlock-operator"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "operator", "image": "operator:7"}]}}
    spec = {"selector": {"matchLabels": labels}, "template": template}
    path = f"/apis/apps/v1/namespaces/{site.namespace}/deployments"
    site.server.make(path, {"metadata": {"name": "operator", "labels": labels}, "spec": spec})
    try:
        overrides = shlex.quote(json.dumps({"spec": {"nodeSelector": {"a": "b"}}}))
        done = site.raft(f"backups --from pvc://backups --of three --overrides {overrides}")
    finally:
        site.server.http.delete(f"{path}/operator")
    last = ["2026-01-03T00:00:00Z", "staging/three", "a", "3", "0.0Mi", "Complete", "pvc://backups/raft/three/03"]
    assert (len(done.stdout.splitlines()), done.stdout.splitlines()[-1].split()) == (4, last)
    (pod,) = (one["spec"] for one in site.pods)
    assert (pod["containers"][0]["image"], pod["nodeSelector"]) == ("operator:7", {"a": "b"})
    assert pod["containers"][0]["volumeMounts"][0]["readOnly"]

    done = site.raft(f"backups --from pvc://backups/raft --of staging/three {IMAGE} -o json")
    assert [(one["location"], one["owner"]["namespace"]) for one in json.loads(done.stdout)] == [(last[-1], "staging")]
    done = site.raft(f"backups --from s3://backups {IMAGE} -o json")
    error = json.loads(done.stderr.splitlines()[-1])
    assert (done.returncode, error["code"], "no credentials" in error["detail"]) == (1, "storage_failed", True)
    assert site.items("pods") == []


def test_the_latest_backup_is_restored_and_git_can_take_over(site: Site) -> None:
    command = f"restore three --from pvc://backups/raft --latest {IMAGE}"
    assert "--of staging/three" in site.raft(command).stderr
    printed = json.loads(site.raft(f"{command} --of {site.namespace}/three --dry-run").stdout)
    assert printed["spec"]["bootstrap"]["restore"]["persistentVolumeClaim"]["path"] == "raft/three/02"
    assert site.items(names.PLURAL) == []

    assert site.raft(f"{command} --of {site.namespace}/three").returncode == 0
    (cluster,) = site.items(names.PLURAL)
    assert (cluster["spec"]["replicas"], cluster["spec"]["image"]) == (5, "example/counter:1")
    assert "bootstrap" not in cluster["spec"]
    git = {"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": {"name": "three"}, "spec": {"replicas": 3}}
    site.shell.check(f"echo {shlex.quote(json.dumps(git))} | kubectl apply --server-side -n {site.namespace} -f -")


def test_a_location_replaces_a_cluster_only_if_it_holds_a_backup(site: Site) -> None:
    """GitOps may have re-created the cluster before anyone could restore it."""
    empty = {
        "apiVersion": names.API_VERSION,
        "kind": names.KIND,
        "metadata": {"name": "three"},
        "spec": {"replicas": 1},
    }
    site.server.make(site.path(names.PLURAL), empty)
    before = site.items(names.PLURAL)
    (site.root / "claim/raft/three/01/a.snapshot").unlink()
    for directory, message in (("three/09", "no backup at"), ("three", "add --latest"), ("three/01", "is missing")):
        assert message in site.raft(f"restore three --from pvc://backups/raft/{directory} --yes {IMAGE}").stderr
    assert site.items(names.PLURAL) == before
    assert site.raft(f"restore three --from pvc://backups/raft/three/02 --yes {IMAGE}").returncode == 0
    (cluster,) = site.items(names.PLURAL)
    assert cluster["metadata"]["uid"] != before[0]["metadata"]["uid"]
    assert cluster["spec"]["replicas"] == 1


IN_PLACE = f"restore three --from pvc://backups/raft/three/02 --yes {IMAGE}"
REMOVED_LATER = {"logLevel": "debug", "pod": {"env": [{"name": "A", "value": "b"}]}}


def deploy(site: Site, tool: str, spec: dict[str, Any], annotations: dict[str, str]) -> None:
    file = site.root / "deployed.json"
    if tool == "helm":
        file.write_text(json.dumps(spec | {"annotations": annotations}))
        tool = f"{helm.path()} upgrade --install three {CLUSTER}"
    else:
        meta = {"name": "three", "annotations": annotations}
        file.write_text(
            json.dumps({"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": meta, "spec": spec})
        )
    site.shell.check(f"{tool} -n {site.namespace} -f {file}")


def spec_owners(cluster: dict[str, Any]) -> dict[tuple[str, str], Any]:
    entries = (entry for entry in cluster["metadata"]["managedFields"] if "f:spec" in entry["fieldsV1"])
    return {(entry["manager"], entry["operation"]): entry["fieldsV1"]["f:spec"] for entry in entries}


def assert_values_can_be_removed(site: Site, tool: str) -> None:
    deploy(site, tool, {"minReadySeconds": 7}, {"kept": "a"})
    (cluster,) = site.items(names.PLURAL)
    assert not cluster["spec"].keys() & REMOVED_LATER.keys()
    assert not cluster["metadata"]["annotations"].keys() & {"team", names.MANAGERS_ANNOTATION}
    assert (cluster["spec"]["replicas"], cluster["spec"]["minReadySeconds"]) == (5, 7)


@pytest.mark.parametrize("tool", ["helm", "kubectl apply", "kubectl apply --server-side"])
@pytest.mark.long
def test_restore_in_place_keeps_the_field_managers(site: Site, tool: str) -> None:
    site.reinstates_managers = True
    deploy(site, tool, REMOVED_LATER, {"team": "a"})
    site.shell.check(f"kubectl scale raft/three --replicas=5 -n {site.namespace}")
    (before,) = site.items(names.PLURAL)
    assert site.raft(IN_PLACE).returncode == 0
    (after,) = site.items(names.PLURAL)
    assert after["metadata"]["uid"] != before["metadata"]["uid"]
    assert spec_owners(after) == spec_owners(before)
    assert_values_can_be_removed(site, tool)


@pytest.mark.parametrize("tool", ["helm", "kubectl apply", "kubectl apply --server-side"])
def test_restored_open_cluster_stays_open_until_its_owner_secures_it(site: Site, tool: str) -> None:
    def read_settings() -> tuple[str, bool]:
        (cluster,) = site.items(names.PLURAL)
        return cluster["spec"]["tls"]["mode"], cluster["spec"]["auth"]["enabled"]

    site.reinstates_managers = True
    put(site.root / "claim/raft", entry(4, f"{site.namespace}/three", access_rights=False))
    deploy(site, tool, {"minReadySeconds": 7}, {})
    assert site.raft(IN_PLACE.replace("/02", "/04")).returncode == 0
    deploy(site, tool, {"minReadySeconds": 8}, {})
    assert read_settings() == ("Off", False)
    deploy(site, tool, {"tls": {"mode": "Required"}, "auth": {"enabled": True}}, {})
    assert read_settings() == ("Required", True)


async def test_operator_reinstates_the_field_managers_after_an_interrupted_restore(site: Site, real: Port) -> None:
    deploy(site, "helm", REMOVED_LATER, {"team": "a"})
    site.shell.check(f"kubectl scale raft/three --replicas=5 -n {site.namespace}")
    script = site.root / "kubectl"  # The command stops right after it has deleted the RaftCluster.
    original = script.read_text()
    run = original.splitlines()[-1].removeprefix("exec ")
    script.write_text(original.replace("\n", f'\ncase "$*" in delete*raftclusters*) {run}; exit 1;; esac\n', 1))
    interrupted = site.shell.run(f"kubectl raft {IN_PLACE} -n {site.namespace}", TMPDIR=str(site.root))
    assert site.items(names.PLURAL) == []
    (advice,) = re.findall(r"run: (kubectl create -f \S+)", interrupted.stderr)
    site.shell.check(advice)
    await until(lambda: "restore" in site.items(names.PLURAL)[0].get("status", {}))

    for expected in (WriteDefaults, TakeFields):
        world = ObservedState(observe.parse_cluster(site.items(names.PLURAL)[0]), default_image="a:1")
        step = plan_children(world, diagnose(world))[0]
        assert isinstance(step, expected)
        await act.perform_child_step(step, world, real.kube)
    assert_values_can_be_removed(site, "helm")
    assert "bootstrap" in site.items(names.PLURAL)[0]["spec"], "an upgrade must not cancel a running restore"


def test_the_user_can_be_impersonated(site: Site) -> None:
    assert "you may not list raftclusters" in site.raft("pause --as nobody --as-group none").stderr


def test_a_credential_plugin_can_prompt_the_user(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    config = yaml.safe_load(site.server.kubeconfig.read_text())
    user, version = config["users"][0]["user"], "client.authentication.k8s.io/v1"
    credential = json.dumps({"apiVersion": version, "kind": "ExecCredential", "status": {"token": user.pop("token")}})
    script = f"echo Enter the code ABCD >&2; sleep 1; echo {shlex.quote(credential)}"
    user["exec"] = {"apiVersion": version, "command": "sh", "args": ["-c", script], "interactiveMode": "IfAvailable"}
    file = site.root / "login.kubeconfig"
    file.write_text(json.dumps(config))
    done = site.raft(f"pause --kubeconfig {file}")
    assert "Enter the code ABCD" in done.stderr
    assert "no RaftCluster" in done.stderr
    monkeypatch.setenv("PATH", site.shell.environment["PATH"])
    assert Kubectl((f"--kubeconfig={file}",)).logged_in().extra_seconds >= 1
    assert Kubectl((f"--kubeconfig={site.server.kubeconfig}",)).logged_in().extra_seconds == 0
