"""Runs Oarlock from another commit of this repository, with this interpreter. A release gets its own dependencies."""

import argparse
import functools
import pathlib
import subprocess
import sys

from benchmarks.harness.clusters import DATA
from tests.support import releases
from tools.cache import made_once


def commit_of(name: str) -> str:
    """Resolves a command-line argument to a short commit hash."""
    command = ["git", "rev-parse", "--short=8", "--verify", f"{name}^{{commit}}"]
    found = subprocess.run(command, cwd=releases.ROOT, capture_output=True, text=True)
    if found.returncode:
        raise argparse.ArgumentTypeError(f"this checkout has no commit {name}; fetch it, or name a different commit")
    return found.stdout.strip()


def sources_at(commit: str) -> pathlib.Path:
    """Returns a directory with the compiled member of `commit`, and with the benchmarks of that commit."""
    sources = DATA / f"sources-{commit}"
    with made_once(sources) as partial:
        if partial:
            releases.extract(commit, partial)
            subprocess.run([sys.executable, "-m", "compileall", "-q", partial / "node"], check=True)
    return sources


@functools.cache
def python_at(commit: str) -> tuple[str, ...]:
    """Returns the command that runs the members' Python on the compiled sources of `commit`."""
    packages = f":{releases.packages()}" if commit in releases.RELEASED else ""
    return ("env", f"PYTHONPATH={sources_at(commit)}/node{packages}", sys.executable)
