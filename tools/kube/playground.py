"""`make kube`: the tests' Kubernetes for a person, with the operator installed, until Ctrl-C."""

import argparse
import pathlib
import signal
import subprocess
import sys

from tests.e2e.cluster import ROOT, Kubernetes, prepared
from tools.ci.host_capabilities import CannotRun
from tools.ci.tiers import LOGS, NotPrepared, install
from tools.kube.footprint import PACKAGES
from tools.kube.progress import Progress

INSTRUCTIONS = """
In another terminal, in this directory, as root:

  export KUBECONFIG={kubeconfig}
  alias kubectl='{binaries}/kt kubectl'

  kubectl apply -f manifests/samples/three.yaml
  kubectl get raftcluster three --watch

Ctrl-C ends it and removes everything that ran in it.
"""


def main() -> None:
    parser = argparse.ArgumentParser(prog="make kube", usage="make kube [STORE=etcd|oarlock]")
    parser.add_argument("store", metavar="STORE", nargs="?", choices=["etcd", "oarlock"], default="etcd")
    store = parser.parse_args().store
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background job inherits it ignored
    try:
        LOGS.mkdir(parents=True, exist_ok=True)
        with Progress("Debian packages"):
            install(PACKAGES)
        run_cluster(*prepared(), store)
    except KeyboardInterrupt:
        print("ended", flush=True)
    except (CannotRun, NotPrepared) as why:
        sys.exit(str(why))
    except subprocess.CalledProcessError as failed:
        sys.exit(f"{' '.join(map(str, failed.cmd[:4]))} failed; its output is above")


def run_cluster(binaries: pathlib.Path, archives: list[pathlib.Path], store: str) -> None:
    kube = Kubernetes(binaries, store=store)
    try:
        kube.start()
        with Progress("images and operator"):
            kube.load(*archives)
            kube.kubectl("apply", "-f", ROOT / "manifests/install.yaml")
            kube.kubectl("wait", "--for=condition=established", "crd/raftclusters.oarlock.dev", "--timeout=60s")
        print(INSTRUCTIONS.format(kubeconfig=kube.kubeconfig, binaries=binaries), flush=True)
        signal.pause()
    finally:
        print("ending it", flush=True)
        kube.stop()


if __name__ == "__main__":
    main()
