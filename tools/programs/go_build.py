"""Builds the Go programs of the tests and benchmarks, and caches each of them by the content of its sources.

The builds share the Go caches of tools/kube/build.sh, and `FLAGS` are its flags. A package is not compiled again if its
module and its dependencies have the same versions as in tools/kube/server/go.mod.
"""

import hashlib
import os
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from tools.cache import CACHE, KUBERNETES_CACHE, made_once

GO_CACHES = KUBERNETES_CACHE / "go"
FLAGS = ("-tags=selinux,notest,grpcnotrace", "-ldflags=-s -w")
ENVIRONMENT = {
    "CGO_ENABLED": "0",
    "GOTOOLCHAIN": "local",
    "GOFLAGS": "-trimpath -buildvcs=false -modcacherw",
    "GOGC": "300",
    "GOCACHE": str(GO_CACHES / "build"),
    "GOMODCACHE": str(GO_CACHES / "modules"),
}
SOURCE_SUFFIXES = (".go", ".mod", ".sum")


def go(*arguments: str | Path, cwd: Path) -> str:
    """Runs the `go` command and returns its standard output. Raises CalledProcessError."""
    return subprocess.run(
        ["go", *arguments], cwd=cwd, env={**os.environ, **ENVIRONMENT}, check=True, stdout=subprocess.PIPE
    ).stdout.decode()


def cache_directory(name: str, module: Path, *recipe: str) -> Path:
    """Returns a path that depends on the Go version, the Go files below `module` and the strings in `recipe`."""
    digest = hashlib.sha256("\0".join((go("version", cwd=module), *FLAGS, *recipe)).encode())
    for source in sorted(module.rglob("*")):
        if source.suffix in SOURCE_SUFFIXES:
            digest.update(bytes(source.relative_to(module)) + source.read_bytes())
    return CACHE / f"{name}-{digest.hexdigest()[:16]}"


def source_key(sources: Iterable[Path]) -> str:
    """Returns a hash of the Go version and these files, for a build that does not use `FLAGS`."""
    digest = hashlib.sha256(subprocess.check_output(["go", "version"]))
    for source in sources:
        digest.update(source.read_bytes())
    return digest.hexdigest()[:16]


def build(directory: Path, module: Path, packages: Mapping[str, str], command: Sequence[str] = ("build",)) -> Path:
    """Returns `directory`. If it is missing, builds a program in it for each name and package in `packages`."""
    with made_once(directory) as partial:
        if partial:
            for name, package in packages.items():
                go(*command, "-o", partial / name, package, cwd=module)
    return directory


def program(name: str, module: Path, package: str = ".", *, command: Sequence[str] = ("build",)) -> Path:
    """Returns the program `name`, built from `package` in the Go module at `module`. Raises CalledProcessError.

    The package may belong to a dependency of the module. Pass `command=("test", "-c")` to build its tests.
    """
    return build(cache_directory(name, module, package, *command), module, {name: package}, (*command, *FLAGS)) / name
