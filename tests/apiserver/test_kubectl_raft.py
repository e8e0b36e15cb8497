"""`kubectl raft`, and the manual's commands, against a real API server, where they need no members."""

import json
import pathlib
import re
import subprocess
from types import SimpleNamespace

import pytest
from tests.apiserver.conftest import NUMBERS
from tests.apiserver.server import ApiServer
from tests.e2e.cluster import until
from tests.e2e.scenarios.operations_manual import SECTIONS, filled
from tests.e2e.shell import Shell

from oarlock_operator import names

pytestmark = pytest.mark.long


CHANGES = re.compile(r"kubectl (?:patch|annotate|scale) raft/.*")


@pytest.fixture
def shell(server: ApiServer, tmp_path: pathlib.Path) -> Shell:
    return Shell(SimpleNamespace(binaries=server.binaries, kubeconfig=server.kubeconfig), tmp_path)


@pytest.fixture
def namespace(server: ApiServer) -> str:
    """With a RaftCluster `three` in it."""
    name = f"test-{next(NUMBERS)}"
    server.make("/api/v1/namespaces", {"metadata": {"name": name}})
    three = {"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": {"name": "three"}}
    server.make(f"/apis/{names.API_VERSION}/namespaces/{name}/{names.PLURAL}", three)
    return name


def test_the_api_server_knows_every_field_that_the_manual_changes(shell: Shell, namespace: str) -> None:
    """A dry run of the commands that the long scenario operations_manual.py executes."""
    status = json.dumps({"status": {"security": {"tls": {"mode": "Required"}, "auth": {"enabled": True}}}})
    shell.check(f"kubectl patch raft/three -n {namespace} --subresource=status --type=merge -p '{status}'")
    typed = [change for blocks in SECTIONS.values() for block in blocks for change in CHANGES.findall(block)]
    assert len(typed) > 5, "the reader is blind"
    for change in typed:
        values = {"NODE-ID": "three-2-0123456789abcdef", "VERSION": "0.3.1", "IMAGE": "localhost/oarlock/node:0.3.0"}
        command = filled(change, values).partition("  #")[0].replace("$(kubectl", f"$(kubectl -n {namespace}")
        done = shell.run(f"now=x image=x; {command} -n {namespace} --dry-run=server")
        assert (done.returncode, done.stderr) == (0, ""), change


def test_pause_sets_the_annotation_and_resume_removes_it(shell: Shell, server: ApiServer, namespace: str) -> None:
    path = f"/apis/{names.API_VERSION}/namespaces/{namespace}/{names.PLURAL}/three"
    for verb, value in (("pause", "true"), ("resume", None)):
        shell.check(f"kubectl raft {verb} -n {namespace}")
        annotations = server.http.get(path).json()["metadata"].get("annotations", {})
        assert annotations.get(names.PAUSED_ANNOTATION) == value


def test_status_of_a_missing_cluster_fails_with_not_found(shell: Shell, namespace: str) -> None:
    for arguments, words in (("status two", "there is no RaftCluster two"), ("status -n nowhere", "no RaftCluster")):
        done = shell.run(f"kubectl raft {arguments} -o json" + (f" -n {namespace}" if "-n" not in arguments else ""))
        assert done.returncode == 1
        assert words in done.stderr
        assert '"code": "not_found"' in done.stderr


def test_the_doctor_reads_backups_schedules_and_users(shell: Shell, server: ApiServer, namespace: str) -> None:
    """Here the test writes the conditions that the operator would."""
    path, merge = f"/apis/{names.API_VERSION}/namespaces/{namespace}", {"content-type": "application/merge-patch+json"}
    taking = {"cluster": {"name": "three"}, "destination": {"persistentVolumeClaim": {"claimName": "backups"}}}
    for kind, spec, type_, reason in (
        ("RaftBackup", taking, "Succeeded", "StorageFailed"),
        ("RaftBackupSchedule", {**taking, "schedule": "30 2 * * *"}, "Ready", "BackupFailed"),
        ("RaftUser", {"cluster": {"name": "gone"}}, "Ready", "ClusterNotFound"),
    ):
        where = f"{path}/{kind.lower()}s"
        server.make(where, {"apiVersion": names.API_VERSION, "kind": kind, "metadata": {"name": "x"}, "spec": spec})
        times = {"observedGeneration": 1, "lastTransitionTime": "2026-01-01T00:00:00Z"}
        patch = {
            "status": {"conditions": [{"type": type_, "status": "False", "reason": reason, "message": "", **times}]}
        }
        server.http.patch(f"{where}/x/status", content=json.dumps(patch), headers=merge).raise_for_status()
    done = shell.run(f"kubectl raft doctor three -n {namespace} -o json")
    codes = {one["code"] for one in json.loads(done.stdout)["findings"]}
    assert {"BackupFailed", "ScheduleNotReady", "UserNotReady"} <= codes
    assert "does not exist: RaftUser x" in shell.run(f"kubectl raft doctor gone -n {namespace}").stderr


def test_backup_command_waits_for_the_result_of_its_raftbackup(shell: Shell, server: ApiServer, namespace: str) -> None:
    """Where the schedule keeps its backups; here the test is the operator that says how it ended."""
    path = f"/apis/{names.API_VERSION}/namespaces/{namespace}"
    destination = {"persistentVolumeClaim": {"claimName": "backups", "path": ""}}
    schedule = {"apiVersion": names.API_VERSION, "kind": "RaftBackupSchedule", "metadata": {"name": "nightly"}}
    spec = {"cluster": {"name": "three"}, "destination": destination, "schedule": "30 2 * * *"}
    server.make(f"{path}/raftbackupschedules", {**schedule, "spec": spec})

    command = ["bash", "-c", f"kubectl raft backup -n {namespace} -o json"]
    with subprocess.Popen(command, env=shell.environment, stdout=subprocess.PIPE, text=True) as running:
        (made,) = until("a RaftBackup", lambda: server.http.get(f"{path}/raftbackups").json()["items"], 60)
        assert made["spec"]["destination"] == destination
        times = {"observedGeneration": 1, "lastTransitionTime": made["metadata"]["creationTimestamp"]}
        ended = {"type": "Succeeded", "status": "True", "reason": "Verified", "message": "It is stored.", **times}
        patch = {"status": {"location": "here", "conditions": [ended]}}
        merge = {"content-type": "application/merge-patch+json"}
        where = f"{path}/raftbackups/{made['metadata']['name']}/status"
        server.http.patch(where, content=json.dumps(patch), headers=merge).raise_for_status()
        output = json.loads(running.communicate(timeout=60)[0])
    assert (output["location"], running.returncode) == ("here", 0)
