"""Lints and type-checks the console's files. With `--write`, it also formats them and applies safe fixes."""

import subprocess
import sys
from pathlib import Path

from tools.programs.npm import node_modules

HERE = Path(__file__).resolve().parent
STATIC = HERE.parents[1] / "node/oarlock/api/console/static"


def lint(*options: str, directory: object = STATIC) -> subprocess.CompletedProcess[str]:
    return _run("biome", "check", f"--config-path={HERE}", "--error-on-warnings", "--colors=off", *options, directory)


def check_types(project: object = HERE) -> subprocess.CompletedProcess[str]:
    return _run("tsc", "--project", project)


def _run(program: str, *arguments: object) -> subprocess.CompletedProcess[str]:
    command = [node_modules(HERE) / ".bin" / program, *map(str, arguments)]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


if __name__ == "__main__":
    results = [lint(*sys.argv[1:]), check_types()]
    print(*(result.stdout for result in results), sep="", end="")
    sys.exit(any(result.returncode for result in results))
