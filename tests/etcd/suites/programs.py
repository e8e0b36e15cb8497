"""Builds etcdctl, etcdutl and the test programs of etcd and Kubernetes from their Go modules.

Each build happens in a temporary copy of the module tools/kube/server. It therefore uses the same dependency versions,
and finds most packages already compiled. The adapters in go/ replace the code that starts an embedded etcd.
"""

import contextlib
import functools
import json
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tools.cache import made_once
from tools.checks.conform import ROOT
from tools.programs.go_build import FLAGS, cache_directory, go

ADAPTERS = Path(__file__).parent / "go"
BASE = ROOT / "tools/kube/server"
ETCD_VERSION = "v3.7.5"
TAGS = f"{FLAGS[0]},e2e"  # With the tag e2e, the package `common` starts processes and uses etcdctl.

ETCD_TESTS, ETCDCTL, ETCDUTL = (f"go.etcd.io/etcd/{name}/v3" for name in ("tests", "etcdctl", "etcdutl"))
ETCD_PACKAGES = {
    "integration": f"{ETCD_TESTS}/integration",
    "clientv3": f"{ETCD_TESTS}/integration/clientv3",
    "concurrency": f"{ETCD_TESTS}/integration/clientv3/concurrency",
    "lease": f"{ETCD_TESTS}/integration/clientv3/lease",
    "watch": f"{ETCD_TESTS}/integration/clientv3/watch",
    "recipes": f"{ETCD_TESTS}/integration/clientv3/experimental/recipes",
    "common": f"{ETCD_TESTS}/common",
}
KUBERNETES_PACKAGES = {
    "storage": "k8s.io/apiserver/pkg/storage/etcd3",
    "cacher": "k8s.io/apiserver/pkg/storage/cacher",
    "registry": "k8s.io/apiserver/pkg/registry/generic/registry",
}

MEMBER_METHODS = ("Close", "ID", "Restart", "StopNotify", "WaitOK")  # external_cluster.go replaces these.
# Each edit of etcd's test framework is a file, a text that must occur in it, and the replacement.
EDITS = (
    ("integration/cluster.go", "func NewCluster(", "func embeddedNewCluster("),
    ("integration/cluster.go", "*Cluster) waitMembersForLeader(", "*Cluster) embeddedWaitMembersForLeader("),
    *(("integration/cluster.go", f"*Member) {name}(", f"*Member) embedded{name}(") for name in MEMBER_METHODS),
    ("e2e/cluster.go", 'fmt.Sprintf("localhost:%d"', 'fmt.Sprintf(suiteHost+":%d"'),
)


@functools.cache
def etcd_programs() -> Path:
    """Returns the directory with `etcdctl`, and with `NAME.test` for each of `ETCD_PACKAGES`."""
    directory = _cache_directory("etcd-suites", ETCD_VERSION, repr(ETCD_PACKAGES), repr(EDITS))
    with made_once(directory) as partial:
        if partial:
            with _module() as module:
                copies = {path: _copy_dependency(module, path) for path in (ETCD_TESTS, ETCDCTL, ETCDUTL)}
                _adapt_framework(copies[ETCD_TESTS] / "framework")
                (copies[ETCD_TESTS] / "integration/cache_test.go").unlink()  # It needs etcd's module `cache`.
                go("build", *FLAGS, "-o", partial / "etcdctl", ETCDCTL, cwd=module)
                _build_tests(module, ETCD_PACKAGES, partial)
    return directory


@functools.cache
def kubernetes_programs() -> Path:
    """Returns the directory with `NAME.test` for each of `KUBERNETES_PACKAGES`."""
    directory = _cache_directory("kubernetes-suites", repr(KUBERNETES_PACKAGES))
    with made_once(directory) as partial:
        if partial:
            with _module() as module:
                shutil.copytree(ADAPTERS / "kubernetes", module / "server/embed")
                _replace(module, "go.etcd.io/etcd/server/v3", module / "server")
                _build_tests(module, KUBERNETES_PACKAGES, partial)
    return directory


def program_of(package: str) -> Path:
    """Returns the test program of a package, and builds it if necessary. Raises CalledProcessError."""
    return (etcd_programs() if package in ETCD_PACKAGES else kubernetes_programs()) / f"{package}.test"


def etcdctl() -> Path:
    return etcd_programs() / "etcdctl"


@functools.cache
def etcdutl() -> Path:
    directory = _cache_directory("etcdutl", ETCD_VERSION)
    with made_once(directory) as partial:
        if partial:
            with _module() as module:
                _copy_dependency(module, ETCDUTL)
                go("build", *FLAGS, "-o", partial / "etcdutl", ETCDUTL, cwd=module)
    return directory / "etcdutl"


def build() -> None:
    etcdutl()
    etcd_programs()
    kubernetes_programs()


def _cache_directory(name: str, *recipe: str) -> Path:
    return cache_directory(name, ADAPTERS, (BASE / "go.mod").read_text(), *recipe)


@contextlib.contextmanager
def _module() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as temporary:
        module = Path(temporary)
        for suffix in ("mod", "sum"):
            parts = (BASE / f"go.{suffix}", ADAPTERS / f"additions.{suffix}")
            (module / f"go.{suffix}").write_text("".join(part.read_text() for part in parts))
        shutil.copytree(ADAPTERS / "launch", module / "launch")
        yield module


def _copy_dependency(module: Path, path: str) -> Path:
    """Downloads one of etcd's modules, which Go verifies against go.sum, and makes `module` use a writable copy."""
    downloaded = json.loads(go("mod", "download", "-json", f"{path}@{ETCD_VERSION}", cwd=module))
    copy = module / Path(path).parent.name
    shutil.copytree(downloaded["Dir"], copy, copy_function=shutil.copyfile)
    go("mod", "edit", f"-require={path}@{ETCD_VERSION}", cwd=module)
    _replace(module, path, copy)
    return copy


def _replace(module: Path, path: str, directory: Path) -> None:
    """The replacement gets a go.mod without requirements, so that it does not raise the version of any dependency."""
    (directory / "go.mod").write_text(f"module {path}\n\ngo 1.27.0\n")
    go("mod", "edit", f"-replace={path}=./{directory.name}", cwd=module)


def _adapt_framework(framework: Path) -> None:
    for name, old, new in EDITS:
        text = (framework / name).read_text()
        if old not in text:
            raise ValueError(f"etcd's framework/{name} no longer contains {old!r}; update EDITS")
        (framework / name).write_text(text.replace(old, new))
    shutil.copytree(ADAPTERS / "etcd", framework, dirs_exist_ok=True)


def _build_tests(module: Path, packages: dict[str, str], into: Path) -> None:
    for name, package in packages.items():
        go("test", "-c", "-vet=off", *FLAGS, TAGS, "-o", into / f"{name}.test", package, cwd=module)
