"""Finds the versions of etcd to compare with: Debian's package, and a newer version that is built from Go modules.

    python -m benchmarks.programs    builds the newer version, unless a build of the same sources is cached

A missing program is not an error. The benchmarks report it and omit its rows.
"""

from __future__ import annotations

import pathlib
import shutil
import subprocess
from dataclasses import dataclass

from tools import go_build
from tools.cache import CACHE

SOURCES = pathlib.Path(__file__).parent / "etcd"


@dataclass(frozen=True)
class Program:
    name: str  # includes the version
    path: pathlib.Path


@dataclass(frozen=True)
class Programs:
    etcds: tuple[Program, ...]  # from oldest to newest
    missing: tuple[str, ...]


def cached_path() -> pathlib.Path:
    """Returns the cache path of the program that is built from `SOURCES`. The file may not exist yet."""
    return CACHE / f"etcd-{go_build.source_key(sorted(SOURCES.iterdir()))}" / "etcd"


def build() -> pathlib.Path:
    return go_build.build(cached_path().parent, SOURCES, {"etcd": "."}) / "etcd"


def find() -> Programs:
    """Returns the programs that are available, without building any."""
    etcds, missing = [], []
    if debian := shutil.which("etcd"):
        etcds.append(_identify(pathlib.Path(debian)))
    else:
        missing.append("etcd from the Debian package etcd-server")
    if not shutil.which("go"):
        missing.append("Go, which is needed to build the newer etcd")
    elif cached_path().exists():
        etcds.append(_identify(cached_path()))
    else:
        missing.append("the newer etcd (run `python -m benchmarks.programs` to build it)")
    return Programs(tuple(etcds), tuple(missing))


def _identify(path: pathlib.Path) -> Program:
    output = subprocess.run([path, "--version"], capture_output=True, text=True, check=True).stdout
    return Program(f"etcd {output.splitlines()[0].rpartition(' ')[2]}", path)


if __name__ == "__main__":
    print(build())
