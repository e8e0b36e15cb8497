"""What this machine permits and has. Standard library only.

Rules:
* It is found out by trying, before a test needs it: a container's root may do less than its name says.
* Nothing is installed or built here but Debian packages, and those only where `install` is asked to.
"""

from __future__ import annotations

import functools
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterable
from pathlib import Path

CGROUPS = Path("/sys/fs/cgroup")
KUBERNETES = Path(__file__).parents[1] / "kube/server"  # its go.mod says which Go it takes
STARTED = {  # what Debian's packages start, there and at each boot; which of them depends on Debian's version
    "containerd": "containerd.service",
    "etcd-server": "etcd.service",
    "haproxy": "haproxy.service",
    "nginx": "nginx.service",
    "prometheus": "prometheus.service",
    "xfsprogs": "xfs_scrub_all.timer",
}


class CannotRun(Exception):
    """This machine lacks something that a test run cannot give it."""


def root() -> None:
    if os.geteuid():
        raise CannotRun("needs root")


def go() -> None:
    if not shutil.which("go"):
        raise CannotRun("needs Go in root's PATH, to compile Kubernetes")
    own = {**os.environ, "GOTOOLCHAIN": "local"}
    done = subprocess.run(["go", "list", "-m"], cwd=KUBERNETES, env=own, capture_output=True, text=True)
    if done.returncode:
        raise CannotRun(f"needs a newer Go, to compile Kubernetes: {done.stderr.strip()}")


@functools.cache
def isolation() -> None:
    """Networks, mounts, processes and clocks of a process' own; file systems in files."""
    root()
    with tempfile.TemporaryDirectory() as directory:
        unshare = ["unshare", "--mount", "--net", "--pid", "--uts", "--ipc", "--time", "--fork"]
        _require_permission([*unshare, "mount", "-t", "tmpfs", "none", directory], "namespaces")
    _require_permission(["losetup", "--find"], "loop devices")


@functools.cache
def cgroups() -> None:
    """Groups of processes below each controller, as tools/kube makes them."""
    root()
    if not (CGROUPS / "cpuset/cpuset.cpus").exists():
        raise CannotRun("needs control groups of version 1, and this machine has version 2")
    probe = CGROUPS / f"cpuset/oarlock-probe-{os.getpid()}"
    try:
        probe.mkdir()
        probe.rmdir()
    except OSError as error:
        raise CannotRun(f"this machine permits no control groups: {error.strerror}") from None


def _require_permission(command: list[str], what: str) -> None:
    try:
        done = subprocess.run(command, capture_output=True, text=True)
    except FileNotFoundError:
        raise CannotRun(f"needs {command[0]}, of Debian's package util-linux") from None
    if done.returncode:
        message = (done.stderr.strip().splitlines() or [f"exit status {done.returncode}"])[-1]
        raise CannotRun(f"this machine permits no {what}, as in an ordinary container: {message}")


# -- Debian packages ---------------------------------------------------------------------------------------------------


def missing_packages(packages: Iterable[str]) -> list[str]:
    """Those that are not installed. Raises CannotRun if nobody here may install them."""
    if not shutil.which("dpkg-query"):
        raise CannotRun("needs a Debian machine")
    missing = [package for package in packages if not _installed(package)]
    if missing and os.geteuid():
        raise CannotRun(f"needs the Debian packages {' '.join(missing)}, or root to install them")
    return missing


def _installed(package: str) -> bool:
    query = ["dpkg-query", "-W", "-f", "${db:Status-Status}", package]
    return subprocess.run(query, capture_output=True, text=True).stdout == "installed"


def release_packages(packages: Iterable[str]) -> None:
    """After their installation: no service of theirs runs on, and `apt-get autoremove` offers to remove them."""
    subprocess.run(["apt-mark", "auto", *packages], check=True, stdout=subprocess.DEVNULL)
    if Path("/run/systemd/system").exists():
        for unit in (STARTED[package] for package in packages if package in STARTED):
            if subprocess.run(["systemctl", "is-enabled", "--quiet", unit], stderr=subprocess.DEVNULL).returncode == 0:
                subprocess.run(["systemctl", "disable", "--quiet", "--now", unit])  # it says what it cannot do
