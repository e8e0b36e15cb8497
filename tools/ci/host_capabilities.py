"""Determines what the host permits and which programs it has. This module uses only the standard library.

* Each capability is tried before a test needs it, because root in a container may lack some privileges.
* This module installs and builds nothing.
"""

import functools
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterable
from pathlib import Path

CGROUPS = Path("/sys/fs/cgroup")
KUBERNETES = Path(__file__).parents[1] / "kube/server"  # Its go.mod names the required Go version.
STARTED = {  # The units that these packages may start, depending on Debian's version, after installation and at boot.
    "containerd": "containerd.service",
    "etcd-server": "etcd.service",
    "haproxy": "haproxy.service",
    "nginx": "nginx.service",
    "prometheus": "prometheus.service",
    "xfsprogs": "xfs_scrub_all.timer",
}


class CannotRun(Exception):
    """The host lacks something that a test run cannot install or build."""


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


def node() -> None:
    if not (shutil.which("node") and shutil.which("npm")):
        raise CannotRun("needs Node.js 26 or newer, with npm")


def micromamba() -> None:
    if not shutil.which("micromamba"):
        raise CannotRun("needs micromamba in root's PATH, to install Python in the base image")


@functools.cache
def isolation() -> None:
    """Raises CannotRun unless the host permits Linux namespaces and loop devices."""
    root()
    with tempfile.TemporaryDirectory() as directory:
        unshare = ["unshare", "--mount", "--net", "--pid", "--uts", "--ipc", "--time", "--fork"]
        _require_permission([*unshare, "mount", "-t", "tmpfs", "none", directory], "namespaces")
    _require_permission(["losetup", "--find"], "loop devices")


@functools.cache
def cgroups() -> None:
    """Raises CannotRun unless the host permits creating the version 1 control groups that tools/kube needs."""
    root()
    if not (CGROUPS / "cpuset/cpuset.cpus").exists():
        raise CannotRun("needs cgroup v1, but this host has cgroup v2")
    probe = CGROUPS / f"cpuset/oarlock-probe-{os.getpid()}"
    try:
        probe.mkdir()
        probe.rmdir()
    except OSError as error:
        raise CannotRun(f"this host does not permit control groups: {error.strerror}") from None


def _require_permission(command: list[str], what: str) -> None:
    try:
        done = subprocess.run(command, capture_output=True, text=True)
    except FileNotFoundError:
        raise CannotRun(f"needs {command[0]} from Debian's package util-linux") from None
    if done.returncode:
        message = (done.stderr.strip().splitlines() or [f"exit status {done.returncode}"])[-1]
        raise CannotRun(f"this host does not permit {what}, as is usual in a container: {message}")


# -- Debian packages ---------------------------------------------------------------------------------------------------


def missing_packages(packages: Iterable[str]) -> list[str]:
    """Returns the packages that are not installed. Raises CannotRun if this process cannot install them."""
    if not shutil.which("dpkg-query"):
        raise CannotRun("needs a Debian host")
    missing = [package for package in packages if not _installed(package)]
    if missing and os.geteuid():
        raise CannotRun(f"needs the Debian packages {' '.join(missing)}, or root to install them")
    return missing


def _installed(package: str) -> bool:
    query = ["dpkg-query", "-W", "-f", "${db:Status-Status}", package]
    return subprocess.run(query, capture_output=True, text=True).stdout == "installed"


def release_packages(packages: Iterable[str]) -> None:
    """Disables the services of newly installed packages, and lets `apt-get autoremove` remove the packages."""
    subprocess.run(["apt-mark", "auto", *packages], check=True, stdout=subprocess.DEVNULL)
    if Path("/run/systemd/system").exists():
        for unit in (STARTED[package] for package in packages if package in STARTED):
            if subprocess.run(["systemctl", "is-enabled", "--quiet", unit], stderr=subprocess.DEVNULL).returncode == 0:
                subprocess.run(["systemctl", "disable", "--quiet", "--now", unit])  # It prints its own errors.
