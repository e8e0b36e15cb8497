"""Implements `make kind`, which runs the operator and a sample cluster on kind, without a registry.

* Every command names its kind cluster or its kubeconfig file, so the user's own kubeconfig is never read or changed.
* Helm gets image tags that derive from the image IDs, so a repeated run restarts Pods only if the code has changed.
"""

import argparse
import shlex
from collections.abc import Sequence

from tools.laptop import commands
from tools.versions import VERSION

NAME = "oarlock-demo"
KUBECONFIG = commands.ROOT / "build/kind.kubeconfig"
DELETE = f"kind delete cluster --name {NAME} --kubeconfig build/kind.kubeconfig"


def start_cluster() -> None:
    """Creates the kind cluster unless it exists, and writes its kubeconfig file, which `make clean` deletes."""
    KUBECONFIG.parent.mkdir(exist_ok=True)
    own = ("--name", NAME, "--kubeconfig", str(KUBECONFIG))
    if NAME in commands.run("kind", "get", "clusters", capture=True, advice="Is Docker running?").split():
        advice = f"If the Node is stopped, run `docker start {NAME}-control-plane`. To start over, run `{DELETE}`."
        commands.run("kind", "export", "kubeconfig", *own, advice=advice)
    else:
        commands.run("kind", "create", "cluster", *own, "--wait", "3m")


def load_image(target: str) -> str:
    """Builds an image, and loads it with the version as its tag and with a unique tag. Returns the unique tag."""
    image = commands.build_image(target)
    image_id = commands.run("docker", "image", "inspect", "--format", "{{.Id}}", image, capture=True)
    tag = f"{VERSION}-{image_id.removeprefix('sha256:')[:12]}"
    unique = f"localhost/oarlock/{target}:{tag}"
    commands.run("docker", "tag", image, unique)
    commands.run("kind", "load", "docker-image", "--name", NAME, image, unique)
    return tag


def install(kubeconfig: str, context: str, *, node_tag: str, operator_tag: str) -> None:
    """Installs or upgrades the operator and the sample, and waits until the members run the given image."""
    access = ("--kubeconfig", kubeconfig)
    kubectl = ("kubectl", *access, "--context", context, "--namespace", "default")
    advice = f"To see why, run: {shlex.join(('kubectl', *access))} get raftclusters,pods --all-namespaces"
    commands.run(
        *("helm", *access, "--kube-context", context, "upgrade", "--install", "oarlock", "charts/oarlock-operator"),
        *("--namespace", "oarlock-system", "--create-namespace", "--reset-then-reuse-values", "--wait"),
        *("--set-string", f"image.tag={operator_tag},nodeImage.tag={node_tag}"),
        advice=advice,
    )

    def wait(resource: str, condition: str, timeout: str = "5m") -> None:
        commands.run(*kubectl, "wait", resource, f"--for={condition}", f"--timeout={timeout}", advice=advice)

    wait("crd/raftclusters.oarlock.dev", "condition=Established")
    commands.run(*kubectl, "apply", "--filename", "manifests/samples/three.yaml")
    wait("raftcluster/three", "condition=Available")
    # The conditions describe the previous image until the new operator has started the rolling update.
    wait("statefulset/three", f"jsonpath={{.spec.template.spec.containers[0].image}}=localhost/oarlock/node:{node_tag}")
    wait("raftcluster/three", "condition=Reconciling=False", "15m")
    wait("raftcluster/three", "condition=Stalled=False", "0")


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description="Run the operator and a sample cluster on kind.")
    parser.add_argument("--images-only", action="store_true", help="only create the kind cluster and load the images")
    images_only = parser.parse_args(arguments).images_only
    commands.require("docker", "kind", *(() if images_only else ("kubectl", "helm")))
    start_cluster()
    node_tag, operator_tag = load_image("node"), load_image("operator")
    if images_only:
        return
    install(str(KUBECONFIG), f"kind-{NAME}", node_tag=node_tag, operator_tag=operator_tag)
    print(
        "\nThe RaftCluster three is available. To use it in this terminal, run:\n"
        f"  export KUBECONFIG={shlex.quote(str(KUBECONFIG))}\n"
        "  kubectl exec three-0 -- oarlock put greeting hello\n"
        "To add the dashboard, see docs/run/monitor.md#install-kube-prometheus-stack.\n"
        f"To delete the kind cluster with its data: {DELETE}"
    )


if __name__ == "__main__":
    main()
