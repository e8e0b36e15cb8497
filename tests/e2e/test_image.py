"""The ground that everything else stands on: the Dockerfile's image runs in a pod of a real Kubernetes."""

from tests.e2e.cluster import Kubernetes
from tests.e2e.pod_support import run_pod

import oarlock


def test_image_runs_in_a_restricted_pod_and_prints_its_version(kube: Kubernetes) -> None:
    """Without probes, as the restricted Pod Security standard wants it, on a read-only root file system."""
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    kube.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "ground", "labels": labels}})
    assert oarlock.__version__ in run_pod(kube, "version", "ground", "oarlock", "--version")
