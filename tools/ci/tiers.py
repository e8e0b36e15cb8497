"""Defines each test tier's tests, duration and requirements. This module uses only the standard library.

A tier's requirements (Debian packages, a compiled Kubernetes, images) are prepared before its time is measured. Each
tier passes paths to pytest, and therefore runs at the level `ci` (see tests/support/levels.py).
"""

import contextlib
import os
import pathlib
import shlex
import shutil
import subprocess
import sys
import threading
from collections.abc import Callable
from dataclasses import dataclass

from tools.ci import host_capabilities
from tools.ci.host_capabilities import CannotRun
from tools.versions import NEXT_VERSION

ROOT = pathlib.Path(__file__).resolve().parents[2]
LOGS = ROOT / "build/test-logs"
PYTHON = sys.executable
CORES = str(os.cpu_count())

KUBERNETES = (
    *("containerd", "runc", "containernetworking-plugins", "iptables", "nftables", "iproute2"),
    *("xfsprogs", "util-linux", "procps", "curl", "gcc", "libc6-dev"),
)
IMAGES = ("debootstrap", "buildah")
E2E = (*KUBERNETES, *IMAGES, "prometheus", "etcd-client")
BROWSER = ("chromium", "fonts-dejavu-core")
PROXIES = ("nginx", "haproxy", "curl")
NETWORKS = ("iproute2", "nftables", "util-linux")
CHAOS = ("iproute2", "nftables", "e2fsprogs", "xfsprogs", "btrfs-progs", "util-linux", "strace", "gcc", "libc6-dev")


class NotPrepared(Exception):
    """An installation or a build failed although the host permits it. The tier counts as failed."""


def pytest(arguments: list[str]) -> list[str]:
    return [PYTHON, "-m", "pytest", *arguments]


@dataclass(frozen=True)
class Tier:
    name: str
    minutes: float  # on two cores, once everything is prepared
    paths: tuple[str, ...]
    cpu_bound: bool = False  # A CPU-bound tier rarely waits, so it runs in parallel with the others.
    options: tuple[str, ...] = ()
    command: Callable[[list[str]], list[str]] = pytest  # It turns pytest's arguments into the command to run.
    first_time: str = ""  # the additional time that the preparations take on the first run
    packages: tuple[str, ...] = ()  # The tier cannot run without these Debian packages.
    optional_packages: tuple[str, ...] = ()  # Some tests are skipped without these Debian packages.
    requirements: tuple[Callable[[], None], ...] = ()  # quick checks that raise CannotRun
    preparations: tuple[Callable[[], None], ...] = ()  # installations and builds, which may be slow
    limit_minutes: float = 35  # A tier that takes longer is assumed to hang, and is terminated.


# -- preparations ------------------------------------------------------------------------------------------------------

preparing = threading.Lock()  # Tiers run in parallel, but only one at a time can install packages.


def prepare(*command: object) -> str:
    """Runs a preparation command, and returns the last line of its output. Raises NotPrepared."""
    with preparing, open(LOGS / "prepare.log", "a") as log:
        print("$", *command, file=log, flush=True)
        done = subprocess.run([str(c) for c in command], stdout=subprocess.PIPE, stderr=log, text=True, cwd=ROOT)
        log.write(done.stdout)
    if done.returncode:
        raise NotPrepared(f"{' '.join(map(str, command[:3]))} failed: see build/test-logs/prepare.log")
    return done.stdout.strip().rsplit("\n", 1)[-1]


def install(packages: tuple[str, ...]) -> None:
    """Installs the Debian packages that are missing. Raises CannotRun or NotPrepared."""
    if packages and (missing := host_capabilities.missing_packages(packages)):
        os.environ["DEBIAN_FRONTEND"] = "noninteractive"
        prepare("apt-get", "update", "-q")
        prepare("apt-get", "install", "-q", "-y", "--no-install-recommends", *missing)
        host_capabilities.release_packages(missing)


def prepare_tier(tier: Tier) -> None:
    """Installs and builds everything that a tier needs. Raises CannotRun or NotPrepared."""
    for path in tier.paths:
        if not (ROOT / path).exists():
            raise NotPrepared(f"{path} is missing")
    for check_requirement in tier.requirements:  # These come first, so that nothing is built needlessly.
        check_requirement()
    install(tier.packages)
    with contextlib.suppress(CannotRun):  # The tests that need these packages report that they were skipped.
        install(tier.optional_packages)
    if tier.preparations:
        print(f"{tier.name:<12} is being prepared; build/test-logs/prepare.log shows the progress", flush=True)
    for make in tier.preparations:
        make()


def conformance() -> None:
    if shutil.which("go"):  # Without Go, the conformance tests are skipped.
        prepare(PYTHON, "tools/checks/conform.py")


def helm() -> None:
    prepare(PYTHON, "tools/programs/helm.py", "version")


def health_checks() -> None:
    prepare(PYTHON, "-m", "tests.apiserver.health_checks")


def s3_server() -> None:
    if shutil.which("go"):  # Without Go, the test that needs an S3 server is skipped.
        prepare(PYTHON, "tests/s3/server.py")


def npm_packages(directory: str) -> None:
    """Installs the npm packages that are locked in this directory."""
    host_capabilities.node()
    prepare(PYTHON, "-m", "tools.programs.npm", directory)


def console_tools() -> None:
    npm_packages("tools/console")


def azurite() -> None:
    with contextlib.suppress(CannotRun):  # The tests that need Azurite report that they were skipped.
        npm_packages("tests/azurite")


def proxies_and_etcdctl() -> None:
    with contextlib.suppress(CannotRun):  # the tests that need them report that they were skipped
        install((*PROXIES, "etcd-client"))


def valgrind() -> None:
    with contextlib.suppress(CannotRun):  # Without these packages, the instruction counts are skipped.
        install(("valgrind", "gcc", "libc6-dev"))


def earlier_dependencies() -> None:
    """Installs the dependencies of earlier releases in advance, because many tests have no network."""
    prepare(PYTHON, "-m", "tests.support.releases")


def kubernetes() -> None:
    os.environ["KT_BIN"] = prepare("bash", "tools/kube/build.sh")


def kubernetes_if_possible() -> None:
    with contextlib.suppress(CannotRun):  # The tests that need Kubernetes report that they were skipped.
        host_capabilities.go()
        kubernetes()


def etcd_programs() -> None:
    prepare(PYTHON, "-m", "tests.etcd.build_all")


def restart_workload() -> None:
    prepare(PYTHON, "-m", "tests.etcd.restarts.programs")


def kubernetes_integration_tests() -> None:
    prepare(PYTHON, "-m", "tests.etcd.kubernetes.integration_programs")


def images() -> None:
    for target in ("node", "operator"):
        os.environ[f"OARLOCK_{target.upper()}_ARCHIVE"] = prepare(PYTHON, "tools/images/build.py", target)


def sandbox_root() -> None:
    prepare(PYTHON, "-m", "tests.deployment.root_filesystem")


def next_images() -> None:
    """Builds the images to which the long scenarios upgrade."""
    for target in ("node", "operator"):
        prepare(PYTHON, "tools/images/build.py", target, "--version", NEXT_VERSION)


def benchmarks() -> None:
    """Prepares PySyncObj, etcd and its Python clients."""
    prepare(PYTHON, "-m", "benchmarks.harness.baseline_packages")
    prepare(PYTHON, "-m", "benchmarks.programs")


# -- the tiers ---------------------------------------------------------------------------------------------------------


def console(arguments: list[str]) -> list[str]:
    """Runs the browser tests in their own network. `console_tools` has already installed the npm packages."""
    return [PYTHON, "-m", "tests.console.network", *pytest(arguments)]


def check(arguments: list[str]) -> list[str]:
    (report,) = (argument.removeprefix("--junitxml=") for argument in arguments if argument.startswith("--junitxml="))
    return [PYTHON, "tools/check.py", report]


def make_test(arguments: list[str]) -> list[str]:
    """Runs the README's command, without the variables of the `make` that started the runner."""
    variables = ("-u", "MAKEFLAGS", "-u", "TIERS", "-u", "MUST", f"PYTEST_OPTIONS={shlex.join(arguments)}")
    return ["env", *variables, "make", "test"]


PARALLEL = ("-n", CORES, "--dist", "worksteal")  # tests of one process each, on all cores
WAITING = ("-n", str(int(CORES) * 3 // 2), "--dist", "worksteal")  # tests that wait for half of their time
COMPILE_NOTICE = "up to 25 min more, to compile a Kubernetes"
ISOLATED = (host_capabilities.root, host_capabilities.isolation)
CONTAINERS = (*ISOLATED, host_capabilities.cgroups, host_capabilities.micromamba)
TIERS = (
    Tier("check", 1.5, ("tools/check.py",), cpu_bound=True, command=check),
    Tier("quick", 2.5, (), command=make_test),
    Tier("unit", 2.5, ("tests/unit", "tests/golden"), options=PARALLEL),
    # The simulation uses one core, so it starts early. The tiers that finish last should use all cores.
    Tier("simulation", 5, ("tests/simulation",), cpu_bound=True, options=("-s",)),
    Tier("property", 4, ("tests/property",), cpu_bound=True, options=PARALLEL),
    Tier(
        name="integration",
        minutes=8,
        paths=("tests/integration",),
        options=WAITING,
        preparations=(proxies_and_etcdctl, s3_server, azurite, valgrind, earlier_dependencies),
    ),
    Tier("operator", 4, ("tests/operator",), cpu_bound=True, options=PARALLEL),
    Tier(
        name="charts",
        minutes=3.5,
        paths=("tests/charts",),  # Some tests run real members, which would lose their leader at the lowest priority.
        options=PARALLEL,
        optional_packages=("prometheus", "chromium"),
        preparations=(conformance,),
    ),
    Tier(
        name="console",
        minutes=2.5,
        paths=("tests/console",),
        command=console,
        packages=(*BROWSER, *PROXIES),
        preparations=(console_tools,),
    ),
    Tier(
        name="apiserver",
        minutes=3,
        paths=("tests/apiserver",),
        requirements=(host_capabilities.go,),
        preparations=(kubernetes, helm, health_checks),
        first_time=COMPILE_NOTICE,
    ),
    Tier(
        name="etcd",
        minutes=4,
        paths=("tests/etcd",),
        options=WAITING,
        packages=(*NETWORKS, *PROXIES, "etcd-server", "etcd-client", "prometheus", "jsonnet", "age", "zstd"),
        requirements=(*ISOLATED, host_capabilities.go),
        preparations=(kubernetes, etcd_programs),
        first_time=COMPILE_NOTICE,
    ),
    Tier(
        name="mutants",
        minutes=1,
        paths=("tests/mutants",),
        options=PARALLEL,
        preparations=(kubernetes_if_possible, proxies_and_etcdctl),
    ),
    Tier(
        "chaos",
        9,
        ("tests/chaos",),
        options=("-s",),
        packages=CHAOS,
        requirements=ISOLATED,
        preparations=(earlier_dependencies,),
    ),
    Tier(
        name="e2e",
        minutes=5.5,
        paths=("tests/e2e",),
        options=("-s",),
        packages=(*E2E, *BROWSER),  # `make test-long PART=e2e` prepares this tier for all scenarios.
        requirements=(*CONTAINERS, host_capabilities.go),
        preparations=(kubernetes, images, restart_workload),
        first_time=COMPILE_NOTICE,
    ),
)
ALERTS = Tier(  # Only the long tests run it.
    name="alerts",
    minutes=15,
    paths=("tests/alerts",),
    packages=(*CHAOS, "prometheus"),
    requirements=(*ISOLATED, host_capabilities.go),
    preparations=(kubernetes, earlier_dependencies),
    first_time=COMPILE_NOTICE,
)
DEPLOYMENT = Tier(  # Only the long tests run it.
    name="deployment",
    minutes=15,
    paths=("tests/deployment/docker.py", "tests/deployment/systemd.py"),
    packages=("debootstrap", "prometheus"),
    requirements=CONTAINERS,
    preparations=(sandbox_root,),
)
KUBERNETES_STORE = Tier(  # Only the long tests run it.
    name="kubernetes",
    minutes=105,
    paths=("tests/etcd/kubernetes",),
    packages=E2E,
    requirements=(*CONTAINERS, host_capabilities.go),
    preparations=(kubernetes, images, etcd_programs, kubernetes_integration_tests, earlier_dependencies),
    first_time=COMPILE_NOTICE,
)
EXTRAS = {  # The Debian packages and the preparation of the Make targets that are not tiers.
    "bench": (("wrk",), benchmarks),
    "screenshots": (("chromium", "fonts-inter"), lambda: None),
}
