"""Lists the host's resources that `make kube` will use, and releases them for `make kube-clean`.

    python -m tools.kube.footprint plan      exit status 1 if this machine cannot run it
    python -m tools.kube.footprint clean

Rules: standard library only, so that it can speak before anything is installed. Nothing is removed while a Kubernetes
of ours runs or is built. Debian packages are removed by apt alone, which lists them and asks.
"""

import contextlib
import fcntl
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from tools.cache import CACHE, KUBERNETES_CACHE
from tools.ci import host_capabilities
from tools.ci.host_capabilities import CannotRun
from tools.ci.tiers import CONTAINERS, IMAGES, KUBERNETES

HERE = Path(__file__).resolve().parent
CACHE_PATTERNS = ("kube", "containers", "trixie-*", "image-*", "build.lock")  # in CACHE, beside what tests keep there
PACKAGES = (*KUBERNETES, *IMAGES)
GIGABYTES = 7
FOOTPRINT_NOTICE = f"""\
Its nodes, pods and services take 10.213.0.0/24, 10.244.0.0/16, 10.96.0.0/16 and fd6f:6172:6c6b::/48,
which lead nowhere else until a reboot.
Up to {GIGABYTES} GB stay below {KUBERNETES_CACHE} and {CACHE}, so that the next start takes a minute or two.
`make kube-clean` gives all of it back.
"""
LOCKS = {
    Path("/run/lock/oarlock-kube.lock"): "a Kubernetes of this kind is running",
    KUBERNETES_CACHE / "build.lock": "a Kubernetes is being compiled",
    CACHE / "build.lock": "an image is being built",
}


def plan() -> None:
    """Say what is to come. Raises CannotRun."""
    try:
        for check_requirement in (*CONTAINERS, host_capabilities.go):
            check_requirement()
    except CannotRun as why:
        raise CannotRun(
            f"{why}\ndocs/run/kubernetes.md#use-a-local-kubernetes describes an alternative that uses Docker"
        ) from None
    missing = host_capabilities.missing_packages(PACKAGES)
    print("This runs a Kubernetes of three nodes on this machine, with Oarlock's operator in it, until Ctrl-C.")
    if missing:
        print(f"It installs the Debian packages {' '.join(missing)}, and what they need. No service of theirs runs on.")
    if subprocess.run(["bash", HERE / "build.sh", "--built"]).returncode:
        KUBERNETES_CACHE.mkdir(parents=True, exist_ok=True)
        if shutil.disk_usage(KUBERNETES_CACHE).free < GIGABYTES * 10**9:
            raise CannotRun(f"needs {GIGABYTES} GB of disk, and {KUBERNETES_CACHE} has less")
        print("It downloads and compiles Kubernetes, this first time: 10 to 25 minutes on two cores.")
    print(FOOTPRINT_NOTICE, flush=True)


def clean() -> None:
    """Raises CannotRun while any of it is in use."""
    host_capabilities.root()
    with _unused():
        if shutil.which("ip"):
            subprocess.run(["bash", HERE / "host.sh", "forget", CACHE / "kube"], check=True)
        free = shutil.disk_usage(Path.home()).free
        for path in (KUBERNETES_CACHE, *(path for pattern in CACHE_PATTERNS for path in CACHE.glob(pattern))):
            _remove(path)
        with contextlib.suppress(OSError):
            CACHE.rmdir()  # where tests keep nothing in it
        print(f"{(shutil.disk_usage(Path.home()).free - free) / 1e9:.1f} GB of disk are free again.", flush=True)
    _offer_packages()


@contextlib.contextmanager
def _unused() -> Iterator[None]:
    """Nobody starts or builds one meanwhile."""
    with contextlib.ExitStack() as held:
        for path, busy in LOCKS.items():
            if path.exists():
                lock = held.enter_context(open(path))
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    raise CannotRun(f"{busy}: nothing was removed. End it first, with Ctrl-C where it runs") from None
        yield


def _remove(path: Path) -> None:
    if path.is_dir():
        points = [line.split()[1] for line in Path("/proc/self/mounts").read_text().splitlines()]
        for point in reversed([point for point in points if Path(point).is_relative_to(path)]):
            subprocess.run(["umount", point], check=True)  # the store of images mounts itself
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def _offer_packages() -> None:
    """Those that were installed for us (`release_packages`) and that nothing else needs."""
    if not shutil.which("apt-get"):
        return
    output = subprocess.run(["apt-get", "--simulate", "autoremove"], check=True, capture_output=True, text=True).stdout
    removable = {line.split()[1] for line in output.splitlines() if line.startswith("Remv ")}
    if ours := [package for package in PACKAGES if package in removable]:
        print(f"Nothing needs these Debian packages any more: {' '.join(ours)}. `apt-get autoremove` removes them.")
        if sys.stdin.isatty():
            subprocess.run(["apt-get", "autoremove"])


if __name__ == "__main__":
    try:
        {"plan": plan, "clean": clean}[sys.argv[1]]()
    except CannotRun as why:
        verb = "make kube" if sys.argv[1] == "plan" else "make kube-clean"
        sys.exit(f"{verb}: {why}")
