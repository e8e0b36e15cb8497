"""Runs the workloads in a child process under callgrind, and reads the number of instructions of each.

Instrumented code is about fifty times slower than native code, so the child instruments only its measured rounds.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path

PROGRAMS = ("valgrind", "gcc")
ROOT = Path(__file__).resolve().parents[2]
# Callgrind counts each byte of a `rep movsb` or `rep stosb` as an instruction, so glibc must not use them.
TUNABLES = "glibc.cpu.x86_rep_movsb_threshold=0x7fffffff:glibc.cpu.x86_rep_stosb_threshold=0x7fffffff"


def missing_programs() -> list[str]:
    return [program for program in PROGRAMS if shutil.which(program) is None]


def instructions_per_operation(names: Iterable[str], keep: Path | None = None, root: Path = ROOT) -> dict[str, int]:
    """Counts the named workloads of the sources in `root`. With `keep`, their profiles are copied to that directory."""
    with tempfile.TemporaryDirectory() as directory:
        library, output = Path(directory, "callgrind.so"), Path(directory, "profile")
        subprocess.run(["gcc", "-O2", "-shared", "-fPIC", "-o", library, Path(__file__).with_suffix(".c")], check=True)
        options = ("--tool=callgrind", "--quiet", "--instr-atstart=no", "--collect-atstart=no")
        child = (sys.executable, "-m", "benchmarks.instructions.workloads", library, *names)
        subprocess.run(
            ["valgrind", *options, f"--callgrind-out-file={output}", *child],
            env=os.environ | {"PYTHONHASHSEED": "0", "GLIBC_TUNABLES": TUNABLES, "PYTHONPATH": str(root / "node")},
            cwd=root,
            check=True,
        )
        counts = {}
        for profile in sorted(Path(directory).glob("profile.*"), key=lambda path: int(path.suffix[1:])):
            text = profile.read_text()
            ((name, operations),) = re.findall(r"^desc: Trigger: Client Request: (\S+) (\d+)$", text, re.MULTILINE)
            (total,) = re.findall(r"^totals: (\d+)$", text, re.MULTILINE)
            counts[name] = int(total) // int(operations)
            if keep is not None:
                keep.mkdir(parents=True, exist_ok=True)
                shutil.copy(profile, keep / f"{name}.callgrind")
        return counts
