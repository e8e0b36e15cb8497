"""Runs the programs of `make dashboard` and `make kind`, which need only Python's standard library."""

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from tools.versions import VERSION

ROOT = Path(__file__).resolve().parents[2]
INSTALLATION = {
    "docker": "https://docs.docker.com/get-docker/",
    "kind": "https://kind.sigs.k8s.io/docs/user/quick-start/",
    "kubectl": "https://kubernetes.io/docs/tasks/tools/",
    "helm": "https://helm.sh/docs/intro/install/",
}


def require(*programs: str) -> None:
    """Exits with a list of all missing programs, if there are any."""
    if missing := [f"  {name}: {INSTALLATION[name]}" for name in programs if not shutil.which(name)]:
        sys.exit("\n".join(("Install these programs, which are not on your PATH:", *missing)))


def run(*command: str, capture: bool = False, advice: str = "") -> str:
    """Runs a command in the checkout, and exits with `advice` if it fails. With `capture`, returns its output."""
    # Helm's variables, such as HELM_KUBEAPISERVER, would override the kubeconfig file.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("HELM_KUBE")}
    # kind cannot load an image with attestations. They would also give an unchanged image a new ID.
    environment["BUILDX_NO_DEFAULT_ATTESTATIONS"] = "1"
    if not capture:
        print(f"+ {shlex.join(command)}", flush=True)
    done = subprocess.run(command, cwd=ROOT, env=environment, text=True, stdout=subprocess.PIPE if capture else None)
    if done.returncode:
        sys.exit(f"`{shlex.join(command)}` failed with exit code {done.returncode}.\n{advice}".rstrip())
    return (done.stdout or "").strip()


def build_image(target: str) -> str:
    """Builds a target of the Dockerfile, and returns the image's name."""
    image = f"localhost/oarlock/{target}:{VERSION}"
    run("docker", "build", "--target", target, "--tag", image, ".")
    return image
