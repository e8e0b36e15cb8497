"""Provides the oldest Kubernetes that the charts accept, from conda-forge."""

import shlex
import shutil
from pathlib import Path

import yaml
from tools.programs import conda

CHART = Path(__file__).resolve().parents[2] / "charts/oarlock-operator/Chart.yaml"
VERSION = yaml.safe_load(CHART.read_text())["kubeVersion"].removeprefix(">=").removesuffix(".0-0")


def binaries(compiled: Path, directory: Path) -> Path:
    """Fills `directory` for `kube.py --bin`. etcd, CoreDNS and the pause container remain those of `build.sh`."""
    programs = conda.programs(VERSION, "kubernetes-server", "kubernetes-node", "kubernetes-client")
    (directory / "kt").write_text(
        "#!/bin/sh\n"
        f'[ "$1" != etcd ] || exec {shlex.quote(str(compiled / "kt"))} "$@"\n'
        f'exec {shlex.quote(str(programs))}/"$@"\n'
    )
    (directory / "kt").chmod(0o755)
    for name in ("coredns", "pause"):
        shutil.copy(compiled / name, directory)
    return directory
