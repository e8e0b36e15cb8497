"""Installs a set of pinned Python packages into a cache directory of its own, for use in PYTHONPATH."""

import hashlib
import pathlib
import subprocess
import sys

from tools.cache import CACHE, made_once


def install(requirements: pathlib.Path) -> pathlib.Path:
    """Returns the directory that contains the packages. Installs them first if they are not cached."""
    digest = hashlib.sha256(requirements.read_bytes() + sys.implementation.cache_tag.encode()).hexdigest()
    directory = CACHE / f"packages-{digest[:16]}"
    with made_once(directory) as partial:
        if partial:
            pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "install", "--no-deps"]
            subprocess.run([*pip, "--require-hashes", "-r", str(requirements), "--target", str(partial)], check=True)
    return directory
