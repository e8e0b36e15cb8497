"""Installs the pinned Python packages that a benchmark compares with, each set into a cache directory of its own.

python -m benchmarks.harness.baseline_packages
"""

import hashlib
import pathlib
import re
import subprocess
import sys

from tools.cache import CACHE, made_once

_BENCHMARKS = pathlib.Path(__file__).parents[1]
PYSYNCOBJ = _BENCHMARKS / "machines/requirements.txt"
ETCD_CLIENTS = _BENCHMARKS / "python_client/requirements.txt"


def version(requirements: pathlib.Path, package: str) -> str:
    (pinned,) = re.findall(rf"(?m)^{package}==(\S+)", requirements.read_text())
    return str(pinned)


def install(requirements: pathlib.Path) -> pathlib.Path:
    """Returns the directory that contains the packages. Installs them first if they are not cached."""
    digest = hashlib.sha256(requirements.read_bytes() + sys.implementation.cache_tag.encode()).hexdigest()
    directory = CACHE / f"baseline-{digest[:16]}"
    with made_once(directory) as partial:
        if partial:
            pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "install", "--no-deps"]
            subprocess.run([*pip, "--require-hashes", "-r", str(requirements), "--target", str(partial)], check=True)
    return directory


if __name__ == "__main__":
    for file in (PYSYNCOBJ, ETCD_CLIENTS):
        print(install(file))
