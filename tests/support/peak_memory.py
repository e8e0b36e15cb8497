"""Measures the memory of real processes on Linux. Mapped files do not count, because the kernel can reclaim them."""

import re
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

SAMPLE_SECONDS = 0.01


def own_anonymous_kib(pid: int) -> int:
    """Returns the memory of a process, or 0 if the process has exited."""
    with suppress(FileNotFoundError, ProcessLookupError):
        return sum(map(int, re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())))
    return 0


def anonymous_kib(pid: int) -> int:
    """Returns the memory of a process and its descendants, or 0 if the process has exited."""
    total = own_anonymous_kib(pid)
    with suppress(FileNotFoundError, ProcessLookupError):
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            total += sum(anonymous_kib(int(child)) for child in children.read_text().split())
    return total


class MeasuredProcess(subprocess.Popen[bytes]):
    peak_mib = 0
    own_peak_mib = 0  # without the descendants


@contextmanager
def measured(command: list[str], **options: Any) -> Iterator[MeasuredProcess]:
    """Starts a process with the options of `Popen`, and kills it after the block unless it has exited."""
    finished = threading.Event()

    def sample() -> None:
        samples = [0, 0]
        while not finished.wait(SAMPLE_SECONDS):
            # Between its fork and its exec, a child reports its parent's memory, so a peak must last for two samples.
            samples = [samples[1], anonymous_kib(process.pid)]
            process.peak_mib = max(process.peak_mib, min(samples) >> 10)
            process.own_peak_mib = max(process.own_peak_mib, own_anonymous_kib(process.pid) >> 10)

    with MeasuredProcess(command, **options) as process:
        sampler = threading.Thread(target=sample)
        sampler.start()
        try:
            yield process
        finally:
            finished.set()
            sampler.join()
            process.kill()
