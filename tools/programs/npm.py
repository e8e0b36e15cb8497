"""Installs the npm packages of a package-lock.json into the cache: python -m tools.programs.npm DIRECTORY."""

import hashlib
import pathlib
import shutil
import subprocess
import sys
import tempfile

from tools.cache import CACHE


def node_modules(project: pathlib.Path) -> pathlib.Path:
    """Returns the directory of the installed packages. It appears by a rename, so it is either complete or absent."""
    key = hashlib.sha256((project / "package-lock.json").read_bytes()).hexdigest()[:16]
    installed = CACHE / f"{project.name}-tools-{key}" / "node_modules"
    if not installed.exists():
        installed.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=installed.parent) as scratch:
            for name in ("package.json", "package-lock.json"):
                shutil.copy(project / name, scratch)
            command = ["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"]
            subprocess.run(command, cwd=scratch, check=True, stdout=sys.stderr)
            if not installed.exists():
                pathlib.Path(scratch, "node_modules").rename(installed)
    return installed


if __name__ == "__main__":
    print(node_modules(pathlib.Path(sys.argv[1])))
