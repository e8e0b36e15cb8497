"""Runs the commands of the Kubernetes tutorial that follow the installation of the operator.

The installation commands need Docker. The fixtures install the same manifest with images that buildah has built.
"""

import json
import pathlib

import pytest
import yaml
from tests.e2e.cluster import Kubernetes
from tests.e2e.shell import Shell
from tests.support import manual

pytestmark = pytest.mark.long


SECTIONS = manual.sections(manual.page("run/kubernetes.md"))
NAMESPACE = "tutorial"  # The other tests share a cluster with the same name in the namespace `default`.


@pytest.mark.timeout(600)
def test_tutorial_creates_uses_scales_and_deletes_a_cluster(installed: Kubernetes, tmp_path: pathlib.Path) -> None:
    installed.kubectl("create", "namespace", NAMESPACE)
    config = yaml.safe_load(installed.kubeconfig.read_text())
    config["contexts"][0]["context"]["namespace"] = NAMESPACE
    (tmp_path / "kubeconfig").write_text(json.dumps(config))
    shell = Shell(installed, tmp_path)

    def run(*commands: str) -> str:
        assert commands
        return shell.check("\n".join(("set -e", *commands)), KUBECONFIG=str(tmp_path / "kubeconfig"))

    def follow(title: str) -> str:
        return run(*manual.code_blocks(SECTIONS[title], "sh"))

    try:
        assert "LEADER" in follow("Create a cluster")
        assert "hello" in follow("Write a key")
        follow("Connect an application")
        assert run("kubectl exec three-0 -- oarlock get app/greeting").strip() == "hello"
        assert "three-4" in follow("Scale the cluster")
        assert "nightly created" in follow("Back up every night")
        follow("Delete the cluster")
        assert "data-three-0" in run("kubectl get pvc"), "the tutorial says that the volumes are kept"
    finally:
        run("kubectl delete deployments,raftusers,raftbackupschedules,raftclusters,pvc --all --wait=false")
