"""Builds cert-manager's controllers from their Go module (certmanager/main.go), and runs them beside the Kubernetes.

    python -m tools.kube.cert_manager    builds them, and prints the directory

The build shares Go's caches with build.sh, and its result is cached by content.
"""

import contextlib
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.e2e.cluster import Kubernetes, die_with_us
from tools.cache import KUBERNETES_CACHE, made_once
from tools.programs import go_build

SOURCES = Path(__file__).with_name("certmanager")
MODULE = "github.com/cert-manager/cert-manager"


def build_controllers() -> Path:
    """Returns a directory with the program `cert-manager` and the directory `crds`. Raises CalledProcessError."""
    key = go_build.source_key(SOURCES / name for name in ("go.mod", "go.sum", "main.go"))
    directory, environment = KUBERNETES_CACHE / f"cert-manager-{key}", {**os.environ, **go_build.ENVIRONMENT}
    with made_once(directory) as partial:
        if partial:
            build = [sys.executable, SOURCES.with_name("progress.py"), "cert-manager", partial / "cert-manager"]
            flags = ["-p", "2", "-tags", "grpcnotrace", "-ldflags", "-s -w"]
            subprocess.run([*build, *flags], cwd=SOURCES, env=environment, check=True)
            find = ["go", "list", "-m", "-f", "{{.Dir}}", MODULE]
            module = Path(subprocess.check_output(find, cwd=SOURCES, env=environment, text=True).strip())
            shutil.copytree(module / "deploy/crds", partial / "crds")
    return directory


@contextlib.contextmanager
def running(kube: Kubernetes) -> Iterator[None]:
    """Installs the CRDs, and runs the controllers as a process of the host until the block ends."""
    directory = build_controllers()
    kube.kubectl("apply", "--server-side", "-f", directory / "crds")
    kube.kubectl("wait", "--for=condition=established", "-f", directory / "crds", "--timeout=60s")
    with (kube.state / "node-0/log/cert-manager.log").open("wb") as log:  # A failed test keeps this directory's logs.
        command = [directory / "cert-manager", kube.kubeconfig]
        process = subprocess.Popen(command, stdout=log, stderr=log, env={}, preexec_fn=die_with_us)
    try:
        yield
    finally:
        process.terminate()
        process.wait()


if __name__ == "__main__":
    print(build_controllers())
