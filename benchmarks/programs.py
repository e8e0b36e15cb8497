"""Builds the version of etcd that the benchmarks compare with, from Go modules.

python -m benchmarks.programs    builds it, unless a build of the same sources is cached
"""

import pathlib
import subprocess
from dataclasses import dataclass

from tools.cache import CACHE
from tools.programs import go_build

SOURCES = pathlib.Path(__file__).parent / "etcd"


@dataclass(frozen=True)
class Program:
    name: str  # includes the version
    path: pathlib.Path


def build() -> pathlib.Path:
    directory = CACHE / f"etcd-{go_build.source_key(sorted(SOURCES.iterdir()))}"
    return go_build.build(directory, SOURCES, {"etcd": "."}) / "etcd"


def etcd() -> Program:
    path = build()
    output = subprocess.run([path, "--version"], capture_output=True, text=True, check=True).stdout
    return Program(f"etcd {output.splitlines()[0].rpartition(' ')[2]}", path)


if __name__ == "__main__":
    print(build())
