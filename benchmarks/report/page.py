"""What was measured, as a part of docs/performance.md: the machine's facts, the table, the plots, what is missing."""

from __future__ import annotations

import os
import pathlib
import platform
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterable, Mapping

from benchmarks.harness.clusters import DATA
from benchmarks.harness.scale import Scale
from benchmarks.programs import Programs
from benchmarks.report.svg import svg
from benchmarks.report.table import Report, table
from tools.ci import tiers


def facts(programs: Programs) -> str:
    """Of this machine, today."""
    p50, p99 = sync_milliseconds()
    python = [*tiers.python_313(), "--version"]
    version = subprocess.run(python, capture_output=True, text=True, check=True).stdout.strip()
    cpu = next((n for n in pathlib.Path("/proc/cpuinfo").read_text().splitlines() if n.startswith("model name")), "?")
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / (1 << 30)
    beside = " and ".join(program.name for program in programs.etcds) or "no etcd"
    return "\n".join(
        [
            f"Measured {time.strftime('%Y-%m-%d')}: {os.cpu_count()} cores ({cpu.partition(':')[2].strip()}), "
            f"{memory:.0f} GiB, Linux {platform.release()}, {version} (as in the image), {beside}.",
            f"The disk: writing 20 KiB and fdatasync takes {p50:.2f} ms (p50), {p99:.2f} ms (p99).",
        ]
    )


def sync_milliseconds() -> tuple[float, float]:
    """p50 and p99 of writing 20 KiB and fdatasync, on the disk of the members."""
    DATA.mkdir(parents=True, exist_ok=True)
    taken = []
    with tempfile.NamedTemporaryFile(dir=DATA) as file:
        os.pwrite(file.fileno(), bytes(16 << 20), 0)
        os.fsync(file.fileno())
        for n in range(400):
            began = time.perf_counter()
            os.pwrite(file.fileno(), os.urandom(20 << 10), n * (20 << 10))
            os.fdatasync(file.fileno())
            taken.append((time.perf_counter() - began) * 1000)
    return statistics.median(taken), statistics.quantiles(taken, n=100)[98]


def text(about: str, scale: Scale, reports: Mapping[str, Report], missing: Iterable[str], folder: str) -> str:
    """`folder`: of the plots, as the page names it. Pure."""
    how = f"Loads take turns in {scale.turns} rounds of {scale.seconds} s. Figures are medians."
    how += " A ratio with brackets is the median of the rounds' ratios, and the brackets hold their middle half."
    remarks = [*(f"Not there: {what}." for what in missing), *(r for one in reports.values() for r in one.remarks)]
    plots = [f"![{plot.title}]({folder}/{plot.file}.svg)" for one in reports.values() for plot in one.plots]
    parts = [f"{about}\n{how}", table(reports.values()), "\n".join(f"* {remark}" for remark in remarks), *plots]
    return "\n\n".join(part for part in parts if part)


def write_plots(folder: pathlib.Path, reports: Mapping[str, Report]) -> None:
    """These, and no others."""
    folder.mkdir(parents=True, exist_ok=True)
    for old in folder.glob("*.svg"):
        old.unlink()
    for plot in (plot for one in reports.values() for plot in one.plots):
        (folder / f"{plot.file}.svg").write_text(svg(plot))


def replace_table(file: pathlib.Path, name: str, text: str) -> None:
    """Between the two marks of this name."""
    begin, end = f"<!-- {name}:begin -->", f"<!-- {name}:end -->"
    page = file.read_text()
    assert begin in page, f"{file} has no place for the table"
    head, _, rest = page.partition(begin)
    file.write_text(f"{head}{begin}\n{text}\n{end}{rest.partition(end)[2]}")
