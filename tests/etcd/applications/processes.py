"""Runs an application as a process with log files, and waits for conditions."""

import asyncio
import contextlib
import subprocess
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.waiting import async_wait_until

PATIENCE_SECONDS = 120


async def until(description: str, condition: Callable[[], Any]) -> None:
    """Polls a function or a coroutine function until its result is true."""
    await async_wait_until(condition, description, seconds=PATIENCE_SECONDS, interval=0.25)


@dataclass(frozen=True)
class Application:
    process: subprocess.Popen[bytes]
    stdout: Path
    stderr: Path

    def lines(self) -> list[str]:
        return self.stdout.read_text().splitlines()

    def check_running(self) -> None:
        assert self.process.poll() is None, f"the application exited:\n{self.stderr.read_text()[-4000:]}"

    async def wait_for_line(self, line: str) -> None:
        await until(f"{self.stdout} has {line!r}", lambda: self.process.poll() is not None or line in self.lines())
        assert line in self.lines(), f"the application exited:\n{self.stderr.read_text()[-4000:]}"

    async def exit_code(self) -> int:
        return await asyncio.to_thread(self.process.wait, PATIENCE_SECONDS)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


@contextlib.contextmanager
def running(command: Sequence[str | Path], log: Path, **options: Any) -> Iterator[Application]:
    """The output goes to `log` with the suffixes .out and .err. `options` are those of `subprocess.Popen`."""
    stdout, stderr = log.with_suffix(".out"), log.with_suffix(".err")
    with stdout.open("wb") as output, stderr.open("wb") as errors:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=errors, **options)
    application = Application(process, stdout, stderr)
    try:
        yield application
    finally:
        application.kill()
