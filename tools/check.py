#!/usr/bin/env python3
"""Runs the static checks (`make check`).

    check.py [REPORT.xml]

Every check runs, even if an earlier one has failed. No check changes a source file.
"""

import os
import pathlib
import subprocess
import sys
import time
import xml.etree.ElementTree as ElementTree

ROOT = pathlib.Path(__file__).resolve().parents[1]
BIN = pathlib.Path(sys.executable).parent
MYPY_CACHE = os.environ.get("MYPY_CACHE_DIR", ".mypy_cache")

CHECKS: dict[str, list[object]] = {
    "lint": [BIN / "ruff", "check", "."],
    "format": [BIN / "ruff", "format", "--check", "--quiet", "."],
    "types": [BIN / "mypy", "--no-error-summary"],
    "types on macOS": [BIN / "mypy", "--no-error-summary", "--platform=darwin", f"--cache-dir={MYPY_CACHE}/darwin"],
    "types for users": [BIN / "mypy", "--no-error-summary", "examples", "tests/typing"],
    "types in the manual": [sys.executable, "-m", "tools.checks.manual_examples"],
    "import contracts": [BIN / "lint-imports"],
    "rendered manifests": [sys.executable, "tools/render.py", "--check"],
    "locked packages": [sys.executable, "tools/checks/locked.py"],
    "manual": [sys.executable, "-m", "tools.docs_site"],
    "guarantees": [sys.executable, "tools/checks/guarantees.py"],
    "limits": [sys.executable, "tools/checks/limits.py"],
}


def main() -> int:
    suite, failed = ElementTree.Element("testsuite"), 0
    for name, command in CHECKS.items():
        started_at = time.monotonic()
        done = subprocess.run([str(c) for c in command], cwd=ROOT, capture_output=True, text=True)
        case = ElementTree.SubElement(suite, "testcase", name=name)
        print(
            f"{name:<20} {'ok' if done.returncode == 0 else 'FAILED'} ({time.monotonic() - started_at:.1f} s)",
            flush=True,
        )
        if done.returncode:
            failed += 1
            print(done.stdout + done.stderr, flush=True)
            ElementTree.SubElement(case, "failure", message=f"exit status {done.returncode}")
    subprocess.run([sys.executable, "tools/ci/evidence.py"], cwd=ROOT)
    if sys.argv[1:]:
        ElementTree.ElementTree(suite).write(sys.argv[1])
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
