"""Builds and runs the Go program in this directory. main.go describes its subcommands."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

from tools.programs import go_build

PATIENCE_SECONDS = 1400  # This exceeds every timeout of the program itself.


def build() -> Path:
    return go_build.program("robustness", Path(__file__).parent)


class Program:
    """A running subcommand, whose standard error is captured by pytest."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    def send(self, line: str) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(f"{line}\n".encode())

    async def receive(self) -> str:
        assert self._process.stdout is not None
        line = await asyncio.wait_for(self._process.stdout.readline(), PATIENCE_SECONDS)
        assert line, "the program exited"
        return line.decode().rstrip()

    async def ask(self, line: str) -> str:
        self.send(line)
        return await self.receive()

    async def finish(self) -> None:
        """Closes the program's standard input, and waits for it to exit successfully."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        assert await asyncio.wait_for(self._process.wait(), PATIENCE_SECONDS) == 0


@contextlib.asynccontextmanager
async def running(*arguments: str | Path) -> AsyncIterator[Program]:
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(build(), *arguments, stdin=pipe, stdout=pipe)
    try:
        yield Program(process)
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
