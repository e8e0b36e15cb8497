"""Publishes the results: the main comparisons in docs/concepts/performance.md, and the rest in benchmarks/README.md."""

import os
import pathlib
import platform
import statistics
import tempfile
import time
from collections.abc import Collection, Iterable

from benchmarks.harness.clusters import DATA
from benchmarks.harness.scale import Scale
from benchmarks.report.table import Report, table
from tools.ci import tiers

COMPARISON = "etcd-api"  # the marker of the main comparison
PYTHON_CLIENT = "python-client"
MEASURED = "Measured on"  # Every caption starts with these words.


def describe_environment(baselines: Iterable[str]) -> str:
    """Describes the date, this host and the software under test in Markdown, for the main comparison."""
    p50, p99 = sync_milliseconds()
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / (1 << 30)
    return "\n".join(
        [
            f"These figures were measured on {time.strftime('%Y-%m-%d')} in the following environment:",
            "",
            f"* Host: {_cores()}, {memory:.0f} GiB of memory, Linux {platform.release()}.",
            f"* Disk: a write of 20 KiB with `fdatasync` takes {p50:.2f} ms (p50) and {p99:.2f} ms (p99).",
            f"* Software: Python {platform.python_version()}, {' and '.join(baselines)}.",
        ]
    )


def caption() -> str:
    """Returns one sentence with the date and the processor, for every other table."""
    return f"{MEASURED} {time.strftime('%Y-%m-%d')} with {_cores()}."


def _cores() -> str:
    cpu = next((n for n in pathlib.Path("/proc/cpuinfo").read_text().splitlines() if n.startswith("model name")), "?")
    return f"{os.cpu_count()} cores ({cpu.partition(':')[2].strip()})"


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


def text(scale: Scale, reports: Collection[Report]) -> str:
    """Returns the caption, the table and the remarks of `reports`."""
    about = f"{caption()}\nEach load had up to {scale.turns} rounds of {scale.seconds} s."
    return "\n\n".join([about, table(reports), *(remark for one in reports for remark in one.remarks)])


def file_of(name: str) -> pathlib.Path:
    """Returns the page that has the markers `name:begin` and `name:end`."""
    return tiers.ROOT / (
        "docs/concepts/performance.md" if name in (COMPARISON, PYTHON_CLIENT) else "benchmarks/README.md"
    )


def read_table(name: str) -> str:
    """Returns the text between the markers `name:begin` and `name:end`."""
    page = file_of(name).read_text()
    return page.partition(f"<!-- {name}:begin -->")[2].partition(f"<!-- {name}:end -->")[0].strip()


def replace_table(name: str, text: str) -> None:
    """Replaces the text between the markers `name:begin` and `name:end`."""
    file, begin, end = file_of(name), f"<!-- {name}:begin -->", f"<!-- {name}:end -->"
    page = file.read_text()
    assert begin in page, f"{file} does not contain the marker {begin}"
    head, _, rest = page.partition(begin)
    file.write_text(f"{head}{begin}\n\n{text}\n\n{end}{rest.partition(end)[2]}")
