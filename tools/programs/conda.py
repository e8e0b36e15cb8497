"""Installs programs from conda-forge into the cache. The installation needs micromamba."""

import subprocess
from pathlib import Path

from tools.cache import CACHE, made_once


def programs(version: str, *packages: str) -> Path:
    """Returns the directory with the programs of these packages. Raises CalledProcessError."""
    directory = CACHE / "-".join(("conda", *packages, version))
    with made_once(directory) as partial:
        if partial:
            command = ["micromamba", "create", "--quiet", "-y", "-p", str(partial / "env"), "-c", "conda-forge"]
            subprocess.run([*command, *(f"{name}={version}" for name in packages)], check=True)
    return directory / "env/bin"
