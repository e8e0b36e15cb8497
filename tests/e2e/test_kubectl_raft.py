"""`kubectl raft` in a person's hands: each command on a living cluster, without its operator, and without a leader."""

import json
import pathlib
import subprocess
import time

import pytest
import yaml
from tests.e2e.cluster import Kubernetes, until
from tests.e2e.raftcluster import Found, RaftCluster
from tests.e2e.shell import Shell
from tests.support import manual

pytestmark = pytest.mark.long


@pytest.fixture
def shell(installed: Kubernetes, tmp_path: pathlib.Path) -> Shell:
    return Shell(installed, tmp_path)


@pytest.mark.timeout(900)
def test_every_command_works_on_a_healthy_cluster_and_without_an_operator(found: Found, shell: Shell) -> None:
    cluster = found("plug")
    lives(cluster, shell)
    may_do_what_the_manual_permits(cluster, shell)
    left_alone(cluster, shell)


def lives(cluster: RaftCluster, shell: Shell) -> None:
    started_at = time.monotonic()
    status = json.loads(shell.check("kubectl raft status plug -o json"))
    print(f"kubectl raft status took {time.monotonic() - started_at:.1f} s")
    assert [one["state"] for one in status["members"]] == 3 * ["Participating"]
    assert status["failures_tolerated"] == 1
    assert f"{status['leader']} is the leader in term" in shell.check("kubectl raft status plug")
    assert shell.check("kubectl raft members plug").count(" voter ") == 3

    follower = next(one["pod"] for one in status["members"] if one["role"] == "follower")
    shell.check(f"kubectl raft transfer {follower}")
    assert json.loads(shell.check("kubectl raft status plug -o json"))["leader"] == follower

    watch = ["kubectl", "raft", "status", "plug", "--watch", "-o", "json"]
    with subprocess.Popen(watch, env=shell.environment, stdout=subprocess.PIPE, text=True) as watching:
        assert watching.stdout is not None
        assert json.loads(watching.stdout.readline())["leader"] == follower
        watching.terminate()

    shell.check("kubectl raft pause plug")
    until("Paused", lambda: cluster.condition("Progressing")[1].startswith("Paused"), 30)
    shell.check("kubectl raft resume plug")
    until("Idle", lambda: cluster.condition("Progressing")[1].startswith("Idle"), 30)
    shell.check("kubectl raft doctor plug")  # its exit code says that it finds nothing

    assert "status" in shell.check("kubectl __complete raft st")
    assert "plug" in shell.check("kubectl __complete raft status pl")


def may_do_what_the_manual_permits(cluster: RaftCluster, shell: Shell) -> None:
    """The Role in docs/run/kubernetes-tasks.md is enough, except for `doctor`'s checks of the operator. A missing
    permission is named."""
    (role,) = (one for one in manual.code_blocks(manual.page("run/kubernetes-tasks.md"), "yaml") if "kind: Role" in one)
    cluster.kube.kubectl("apply", "-f", "-", stdin=role)
    config = yaml.safe_load(cluster.kube.kubeconfig.read_text())
    config["users"][0]["user"]["as"] = "jane"
    theirs = pathlib.Path(shell.environment["PATH"].partition(":")[0]) / "jane.kubeconfig"
    theirs.write_text(json.dumps(config))

    refused = shell.run("kubectl raft status plug", KUBECONFIG=str(theirs))
    assert (refused.returncode, "you may not get raftclusters" in refused.stderr) == (1, True)
    cluster.kube.kubectl("create", "rolebinding", "jane", "--role=oarlock-user", "--user=jane")
    status = json.loads(shell.check("kubectl raft status plug -o json", KUBECONFIG=str(theirs)))
    assert (status["missing_rights"], [one["state"] for one in status["members"]]) == ([], 3 * ["Participating"])
    shell.check("kubectl raft pause plug && kubectl raft resume plug", KUBECONFIG=str(theirs))
    assert (
        "not examined: you may not list nodes" in shell.run("kubectl raft doctor plug", KUBECONFIG=str(theirs)).stderr
    )


def left_alone(cluster: RaftCluster, shell: Shell) -> None:
    """No operator, then no quorum; the command that `doctor` gives brings both back."""
    shell.check("kubectl -n oarlock-system scale deployment/oarlock-operator --replicas=0")
    # An operator that is still stopping would scale the StatefulSet up again.
    operators = ("pods", "-n", "oarlock-system", "-l", "app.kubernetes.io/name=oarlock-operator")
    until("the operator has stopped", lambda: not cluster.kube.get(*operators)["items"], 60)
    cluster.kube.kubectl("scale", "statefulset/plug", "--replicas=1")
    until("two pods are gone", lambda: len(cluster.pods()) == 1, 90)
    until("no leader", lambda: json.loads(shell.check("kubectl raft status plug -o json"))["leader"] is None, 30)
    assert shell.run("kubectl raft transfer plug-1").returncode == 1

    def found() -> dict[str, list[str]] | None:
        """Commands by finding, once the operator's Lease is old."""
        done = shell.run("kubectl raft doctor plug -o json")
        assert done.returncode == 1
        commands = {one["code"]: one["commands"] for one in json.loads(done.stdout)["findings"]}
        return commands if "NoOperator" in commands else None

    commands = until("doctor misses the operator", found, 90, every=5)
    assert {"NoOperator", "QuorumUncertain", "PodNotRunning"} <= set(commands), commands
    shell.check(commands["NoOperator"][0])
    cluster.wait_members(3, 120)
    until("doctor finds nothing", lambda: shell.run("kubectl raft doctor plug").returncode == 0, 60, every=5)
