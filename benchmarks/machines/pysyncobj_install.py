"""Installs the pinned version of PySyncObj into a cache directory, which only the counter benchmark uses.

python -m benchmarks.machines.pysyncobj_install
"""

from __future__ import annotations

import hashlib
import pathlib
import subprocess
import sys

from tools.cache import CACHE, made_once

REQUIREMENTS = pathlib.Path(__file__).with_name("requirements.txt")


def name() -> str:
    return f"PySyncObj {REQUIREMENTS.read_text().partition('==')[2].split()[0]}"


def install() -> pathlib.Path:
    """Returns the directory that contains the package. Installs the package first if it is not cached."""
    directory = CACHE / f"pysyncobj-{hashlib.sha256(REQUIREMENTS.read_bytes()).hexdigest()[:16]}"
    with made_once(directory) as partial:
        if partial:
            pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "install", "--no-deps"]
            subprocess.run([*pip, "--require-hashes", "-r", str(REQUIREMENTS), "--target", str(partial)], check=True)
    return directory


if __name__ == "__main__":
    print(install())
