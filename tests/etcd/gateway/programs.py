"""Installs etcd3gw, a client of etcd's JSON gateway whose package includes its tests."""

import hashlib
import subprocess
import sys
from pathlib import Path

from tools.cache import CACHE, made_once
from tools.programs.helm import pip

REQUIREMENTS = Path(__file__).with_name("etcd3gw-requirements.txt")


def build() -> Path:
    """Returns the interpreter of a cached virtual environment that contains only the pinned packages."""
    digest = hashlib.sha256(f"{sys.base_prefix} {sys.version}".encode() + REQUIREMENTS.read_bytes()).hexdigest()
    directory = CACHE / f"etcd3gw-{digest[:16]}"
    with made_once(directory) as partial:
        if partial:
            subprocess.run([Path(sys.executable).resolve(), "-m", "venv", "--without-pip", partial], check=True)
            install = ["install", "--quiet", "--no-deps", "-r", REQUIREMENTS]
            subprocess.run([*pip(), "--python", partial / "bin/python", *install], check=True)
    return directory / "bin/python"
