"""One Kubernetes for the session; on a failure its state and logs go to build/test-logs/e2e."""

import contextlib
import os
import pathlib
import shlex
import shutil
import time
from collections.abc import Iterator

import pytest
from tests.e2e import audit, operators
from tests.e2e.cluster import IMAGES, NEXT, ROOT, Kubernetes, next_images, prepared
from tests.e2e.existing import ExistingKubernetes, FetchedLogs, Refused
from tests.e2e.logs import LogKeeper
from tests.e2e.raftcluster import Found, RaftCluster, manifest
from tools.kube import oldest

KEPT = pathlib.Path(os.environ.get("OARLOCK_DUMP") or ROOT / "build/test-logs/e2e")
AUDIT = pathlib.Path(os.environ.get("OARLOCK_AUDIT") or ROOT / "build/audit.log")
SMOKE = pathlib.Path(__file__).with_name("test_smoke.py")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--oldest-kubernetes", action="store_true", help="run the oldest supported Kubernetes locally")
    group = parser.getgroup("existing", "running test_smoke.py on an existing Kubernetes cluster")
    group.addoption("--kubeconfig", metavar="FILE", help="the kubeconfig file, which has no default")
    group.addoption("--context", metavar="NAME", help="the context in that file, which has no default")
    group.addoption("--kubectl", metavar="COMMAND", default="kubectl", help="the command that runs kubectl")


@pytest.fixture(scope="session")
def ip_families() -> str:
    """The value of `tools/kube/kube.py --ip-families`. A scenario overrides this fixture to get IPv6."""
    return "ipv4"


@pytest.fixture(scope="session")
def kube(request: pytest.FixtureRequest, ip_families: str) -> Iterator[Kubernetes]:
    """The existing cluster that the options name, or else a new local cluster."""
    kubeconfig, context = (request.config.getoption(name, None) for name in ("--kubeconfig", "--context"))
    if kubeconfig is None and context is None:
        yield from start_local(request, ip_families)
        return
    with contextlib.ExitStack() as stack:
        try:
            if any(item.path != SMOKE for item in request.session.items):
                raise Refused(f"Only {SMOKE.name} may run on an existing cluster. Select only that file.")
            program = shlex.split(request.config.getoption("--kubectl"))
            state = request.getfixturevalue("tmp_path_factory").mktemp("existing")
            cluster = ExistingKubernetes(kubeconfig or "", context or "", program, state)
            stack.enter_context(cluster.reserved())
        except (Refused, RuntimeError) as why:
            pytest.exit(str(why), pytest.ExitCode.USAGE_ERROR)
        yield cluster
        dump(cluster, KEPT)


def start_local(request: pytest.FixtureRequest, ip_families: str) -> Iterator[Kubernetes]:
    """Three nodes, both images loaded, nothing applied. OARLOCK_KUBE_STORE=oarlock replaces the cluster's etcd."""
    started_at = time.monotonic()
    binaries, archives = prepared()
    if request.config.getoption("--oldest-kubernetes", False):
        binaries = oldest.binaries(binaries, request.getfixturevalue("tmp_path_factory").mktemp("programs"))
    cluster = Kubernetes(binaries, ip_families=ip_families, store=os.environ.get("OARLOCK_KUBE_STORE", "etcd"))
    try:
        cluster.start()
        print(cluster.kubectl("version"), cluster.kubectl("get", "nodes"), sep="")
        cluster.load(*archives)
        print(f"images loaded {time.monotonic() - started_at:.0f} s after the start", flush=True)
        yield cluster
        dump(cluster, KEPT)
        keep_audit(cluster)
    finally:
        cluster.stop()


@pytest.fixture(scope="session")
def logs(kube: Kubernetes) -> Iterator[LogKeeper | FetchedLogs]:
    if isinstance(kube, ExistingKubernetes):
        fetched = FetchedLogs(kube)
        yield fetched
        fetched.keep()
        return
    keeper = LogKeeper(kube.state)
    keeper.start()
    yield keeper
    keeper.stop()


@pytest.fixture(scope="session")
def installed(kube: Kubernetes, logs: LogKeeper) -> Kubernetes:
    """`kubectl apply` of the operator; Pod Security is restricted where the clusters will be."""
    kube.kubectl("label", "namespace", kube.namespace, "pod-security.kubernetes.io/enforce=restricted", "--overwrite")
    operators.install(kube)
    return kube


@pytest.fixture(scope="session")
def newer(kube: Kubernetes) -> dict[str, str]:
    """Names of images whose programs report the version NEXT, by what they are; loaded on every node."""
    kube.load(*next_images())
    return {what: f"{name.rpartition(':')[0]}:{NEXT}" for what, name in IMAGES.items()}


@pytest.fixture
def found(installed: Kubernetes) -> Iterator[Found]:
    """What it makes is removed after the test, volumes too."""
    made: list[RaftCluster] = []

    def one(name: str, **spec: object) -> RaftCluster:
        cluster = RaftCluster(installed, name)
        made.append(cluster)
        installed.apply(manifest(name, **spec))
        cluster.wait_available(60)
        cluster.wait_members(cluster.get()["spec"]["replicas"], 60)
        return cluster

    yield one
    for cluster in made:
        cluster.remove()


@pytest.fixture(scope="session")
def three(installed: Kubernetes) -> RaftCluster:
    """The sample of three."""
    kube = installed
    kube.kubectl("apply", "-n", kube.namespace, "-f", ROOT / "manifests/samples/three.yaml")
    return RaftCluster(kube, "three", kube.namespace)


def keep_audit(kube: Kubernetes) -> None:
    """The audit log, for whoever looks for rights that nobody used; raises AssertionError if a right was missing."""
    AUDIT.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(kube.state / "audit.log", AUDIT)
    refusals = audit.report(AUDIT, []).refusals
    assert not refusals, "the operator was refused:\n" + "\n".join(refusals)


def dump(kube: Kubernetes, directory: pathlib.Path) -> None:
    """What a person would look at first."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    where = ("-n", kube.namespace) if isinstance(kube, ExistingKubernetes) else ("-A",)  # Others' objects are private.
    for name, arguments in {
        "objects": ("get", "nodes,pods,raftclusters,statefulsets,pvc,pdb,services,leases", *where, "-o", "wide"),
        "clusters": ("get", "raftclusters", *where, "-o", "yaml"),
        "pods": ("describe", "pods", *where),
        "events": ("get", "events", *where, "--sort-by=.lastTimestamp"),
    }.items():
        with contextlib.suppress(RuntimeError):
            (directory / f"{name}.txt").write_text(kube.kubectl(*arguments))
    for log in (kube.state / "kept-logs").glob("*.log"):
        shutil.copy(log, directory)
    for log in (*kube.state.glob("node-*/log/*.log"), *kube.state.glob("node-*/node.log")):
        shutil.copy(log, directory / str(log.relative_to(kube.state)).replace("/", "-"))
