"""Uses strace to fail or delay the system calls of a running member.

strace attaches when the block starts, so the test decides when the fault begins. Its output is the evidence of each
injection. When the block exits, strace has detached or the member has exited.
"""

import asyncio
import contextlib
import pathlib
import signal
import subprocess
from collections.abc import AsyncIterator

DURABLE = "pwritev2,fdatasync"  # The log is synced with RWF_DSYNC, or with fdatasync if that is unsupported.
INJECTED = ("(INJECTED)", "(DELAYED)")


class Injection:
    def __init__(self, output: pathlib.Path) -> None:
        self._output = output

    @property
    def lines(self) -> list[str]:
        """The lines of strace's output for the calls that it failed or delayed."""
        return [line for line in self._output.read_text().splitlines() if line.rstrip().endswith(INJECTED)]

    async def first_call(self, seconds: float = 10) -> str:
        """Waits until strace has failed or delayed a call, and returns the first such line."""
        async with asyncio.timeout(seconds):
            while not self.lines:  # noqa: ASYNC110 - the output file must be polled
                await asyncio.sleep(0.02)
        return self.lines[0]


@contextlib.asynccontextmanager
async def injected(pid: int, root: pathlib.Path, fault: str, calls: str = DURABLE) -> AsyncIterator[Injection]:
    """Injects `fault` into `calls` in all threads. It has strace's syntax, as in `error=EIO:when=1`."""
    output, messages = root / f"strace-{pid}", root / f"strace-{pid}.words"
    command = [
        "strace",
        "-f",
        "-p",
        str(pid),
        "-o",
        str(output),
        "-e",
        f"trace={calls}",
        "-e",
        f"inject={calls}:{fault}",
    ]
    with messages.open("wb") as output_file:
        tracer = await asyncio.create_subprocess_exec(
            *command, stdout=output_file, stderr=output_file, stdin=subprocess.DEVNULL
        )
    try:
        async with asyncio.timeout(10):
            while "attached" not in messages.read_text():
                assert tracer.returncode is None, (
                    f"strace exited before it attached to process {pid}: {messages.read_text()}"
                )
                await asyncio.sleep(0.02)
        yield Injection(output)
    finally:
        if tracer.returncode is None:
            tracer.send_signal(signal.SIGINT)  # This makes strace detach.
            try:
                async with asyncio.timeout(5):
                    await tracer.wait()
            except TimeoutError:
                tracer.kill()
        await tracer.wait()
