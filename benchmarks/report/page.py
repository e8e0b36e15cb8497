"""Writes the generated parts of docs/concepts/performance.md: the test environment and the tables."""

from __future__ import annotations

import argparse
import os
import pathlib
import platform
import statistics
import subprocess
import tempfile
import time
from collections.abc import Collection, Iterable

from benchmarks.harness.clusters import DATA
from benchmarks.harness.scale import Scale
from benchmarks.report.table import Report, table
from tools.ci import tiers

MEASURED = "These figures were measured"  # Every description of an environment starts with these words.


def describe_environment(baselines: Iterable[str]) -> str:
    """Describes the date, this host and the software under test, in Markdown."""
    p50, p99 = sync_milliseconds()
    python = [*tiers.python_313(), "--version"]
    version = subprocess.run(python, capture_output=True, text=True, check=True).stdout.strip()
    cpu = next((n for n in pathlib.Path("/proc/cpuinfo").read_text().splitlines() if n.startswith("model name")), "?")
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / (1 << 30)
    beside = " and ".join(baselines) or "no etcd"
    return "\n".join(
        [
            f"{MEASURED} on {time.strftime('%Y-%m-%d')} in the following environment:",
            "",
            f"* Host: {os.cpu_count()} cores ({cpu.partition(':')[2].strip()}), {memory:.0f} GiB of memory, "
            f"Linux {platform.release()}.",
            f"* Disk: a write of 20 KiB with `fdatasync` takes {p50:.2f} ms (p50) and {p99:.2f} ms (p99).",
            f"* Software: {version} (as in the container image), {beside}.",
        ]
    )


def sync_milliseconds() -> tuple[float, float]:
    """Measures the p50 and p99 latency of a 20 KiB write with fdatasync on the disk that the members use."""
    DATA.mkdir(parents=True, exist_ok=True)
    taken = []
    with tempfile.NamedTemporaryFile(dir=DATA) as file:
        os.pwrite(file.fileno(), bytes(16 << 20), 0)
        os.fsync(file.fileno())
        for n in range(400):
            started_at = time.perf_counter()
            os.pwrite(file.fileno(), os.urandom(20 << 10), n * (20 << 10))
            os.fdatasync(file.fileno())
            taken.append((time.perf_counter() - started_at) * 1000)
    return statistics.median(taken), statistics.quantiles(taken, n=100)[98]


def text(about: str, scale: Scale, reports: Collection[Report]) -> str:
    """Returns a generated section of the page. `about` describes the environment."""
    rounds = f"* Loads: up to {scale.turns} rounds of {scale.seconds} s each."
    return "\n\n".join([f"{about}\n{rounds}", table(reports), *(remark for one in reports for remark in one.remarks)])


def read_table(file: pathlib.Path, name: str) -> str:
    """Returns the text between the `name:begin` and `name:end` markers in `file`."""
    return file.read_text().partition(f"<!-- {name}:begin -->")[2].partition(f"<!-- {name}:end -->")[0].strip()


def check_destination(parser: argparse.ArgumentParser, file: pathlib.Path | None, name: str) -> None:
    """Rejects the argument of --write before a long run, if the file has no place for the table `name`."""
    begin = f"<!-- {name}:begin -->"
    if file and not (file.is_file() and begin in file.read_text()):
        parser.error(f"{file} is not a file with the marker {begin}")


def replace_table(file: pathlib.Path, name: str, text: str) -> None:
    """Replaces the text between the `name:begin` and `name:end` markers in `file`."""
    begin, end = f"<!-- {name}:begin -->", f"<!-- {name}:end -->"
    page = file.read_text()
    assert begin in page, f"{file} does not contain the marker {begin}"
    head, _, rest = page.partition(begin)
    file.write_text(f"{head}{begin}\n\n{text}\n\n{end}{rest.partition(end)[2]}")
