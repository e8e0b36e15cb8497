"""Builds packages of Kubernetes' integration tests from their Go modules, and lays out the files that they read.

    python -m tests.etcd.kubernetes.integration_programs    builds every package that integration.toml lists

The tests expect a checkout of Kubernetes. They are compiled with `-trimpath`, so they find their fixtures through the
variables that Bazel would set.
"""

import functools
import re
import shutil
import tomllib
from pathlib import Path

from tools.cache import made_once
from tools.checks.conform import ROOT
from tools.programs import go_build

BASE = ROOT / "tools/kube/server"
PACKAGES = tomllib.loads((Path(__file__).parent / "integration.toml").read_text())
ADDITIONS = {  # The package `client` needs a module that Kubernetes itself does not.
    "mod": "require k8s.io/sample-apiserver v0.37.3\n",
    "sum": "k8s.io/sample-apiserver v0.37.3 h1:1mVVuQIPuf7m8BpT2HW/eYK9mLy8a9jpVi1e/VbrLtc=\n"
    "k8s.io/sample-apiserver v0.37.3/go.mod h1:YEhIOHiK3oy6w7zbxfmf5CQf+heNbFVCbtQqEPM8ggM=\n",
}
SERVER_FIXTURES = (
    ("k8s.io/kubernetes", "cmd/kube-apiserver/app/testing/testdata"),
    ("k8s.io/apiextensions-apiserver", "pkg/cmd/server/testing/testdata"),
)


@functools.cache
def program(name: str) -> Path:
    """Returns the test program of a package, and builds it if necessary. Raises CalledProcessError."""
    package = f"{PACKAGES[name]['module']}/{PACKAGES[name]['directory']}"
    command = ("test", "-c", "-vet=off")
    directory = go_build.cache_directory(file_name := f"kubernetes-integration-{name}", BASE, package, *command)
    with made_once(directory) as partial:
        if partial:
            for suffix, additions in ADDITIONS.items():
                (partial / f"go.{suffix}").write_text((BASE / f"go.{suffix}").read_text() + additions)
            go_build.go(*command, *go_build.FLAGS, "-o", file_name, package, cwd=partial)
    return directory / file_name


def declared_tests(name: str) -> list[str]:
    """Returns the tests in a package's sources. The program itself would list them only if it can reach a store."""
    directory = _sources(PACKAGES[name]["module"]) / PACKAGES[name]["directory"]
    text = "".join(source.read_text() for source in directory.glob("*_test.go"))
    return re.findall(r"^func (Test\w+)\(\w+ \*testing\.T\)", text, re.MULTILINE)


def workspace(name: str, root: Path) -> tuple[Path, dict[str, str]]:
    """Copies a package's fixtures to `root`, and returns the working directory and the variables for its tests."""
    for module, directory in SERVER_FIXTURES:
        _copy(module, directory, root)
    working = _copy(PACKAGES[name]["module"], PACKAGES[name]["directory"], root)
    for script in PACKAGES[name].get("executables", []):  # Go modules do not record permissions.
        (working / script).chmod(0o755)
    staging = root / _compiled_path("k8s.io/kubernetes") / "staging/src/k8s.io"
    staging.mkdir(parents=True)
    (staging / "api").symlink_to(_sources("k8s.io/api"))
    return working, {"TEST_SRCDIR": str(root.parent), "TEST_WORKSPACE": root.name}


def _copy(module: str, directory: str, root: Path) -> Path:
    copy = root / _compiled_path(module) / directory
    shutil.copytree(
        _sources(module) / directory, copy, ignore=shutil.ignore_patterns("*.go"), copy_function=shutil.copyfile
    )
    return copy


@functools.cache
def _compiled_path(module: str) -> str:
    """Returns the module's path within a test program. It has the required version, even if go.mod replaces that."""
    return go_build.go("list", "-m", "-f", "{{.Path}}@{{.Version}}", module, cwd=BASE).strip()


@functools.cache
def _sources(module: str) -> Path:
    return Path(go_build.go("list", "-m", "-f", "{{.Dir}}", module, cwd=BASE).strip())


if __name__ == "__main__":
    for listed in PACKAGES:
        print(program(listed), flush=True)
