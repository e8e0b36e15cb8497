"""The programs of etcd that are measured: Debian's, and a newer one that is built from Go modules.

    python -m benchmarks.programs    builds that one, once for each content of benchmarks/etcd

What is missing is named, and is no error: its rows are left out.
"""

from __future__ import annotations

import hashlib
import os
import pathlib
import shutil
import subprocess
from dataclasses import dataclass

from tools.ci import tiers
from tools.conform import made_once

SOURCES = pathlib.Path(__file__).parent / "etcd"


@dataclass(frozen=True)
class Program:
    name: str  # with its version
    path: pathlib.Path


@dataclass(frozen=True)
class Programs:
    etcds: tuple[Program, ...]  # the newest one last
    client: pathlib.Path | None  # what loads them over gRPC
    missing: tuple[str, ...]


def built() -> pathlib.Path:
    """Where the program of `SOURCES` is, or is to be."""
    digest = hashlib.sha256(subprocess.run(["go", "version"], check=True, capture_output=True).stdout)
    for source in sorted(SOURCES.iterdir()):
        digest.update(source.read_bytes())
    return tiers.CACHE / f"etcd-{digest.hexdigest()[:16]}" / "etcd"


def build() -> pathlib.Path:
    program = built()
    with made_once(program.parent) as partial:
        if partial:
            own = {**os.environ, "CGO_ENABLED": "0", "GOTOOLCHAIN": "local"}
            command = ["go", "build", "-buildvcs=false", "-trimpath", "-o", str(partial / program.name), "."]
            subprocess.run(command, cwd=SOURCES, env=own, check=True)
    return program


def find() -> Programs:
    """Those that are there. Nothing is built."""
    etcds, missing, client = [], [], None
    if debian := shutil.which("etcd"):
        etcds.append(_named(pathlib.Path(debian)))
    else:
        missing.append("etcd of Debian's package etcd-server")
    if not shutil.which("go"):
        missing.append("Go, to build a newer etcd and its client")
    elif built().exists():
        client = built()
        etcds.append(_named(client))
    else:
        missing.append("a newer etcd and its client, which could not be built")
    return Programs(tuple(etcds), client, tuple(missing))


def _named(path: pathlib.Path) -> Program:
    told = subprocess.run([path, "--version"], capture_output=True, text=True, check=True).stdout
    return Program(f"etcd {told.splitlines()[0].rpartition(' ')[2]}", path)


if __name__ == "__main__":
    print(build())
