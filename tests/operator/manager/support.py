"""Harnesses for the operator's reconcile loops and its process."""

import asyncio
import os
import random
import signal
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from oarlock_operator.manager.loops import Loops


class Passes:
    """A fake reconciler that records its calls. Each call takes the next of `outcomes`, and the last one repeats."""

    def __init__(self, *outcomes: Any):
        self.outcomes = list(outcomes)
        self.woken: list[bool] = []
        self.closed = False
        self.turn = asyncio.Event()

    async def reconcile(self, *, woken: bool) -> float | None:
        self.woken.append(woken)
        self.turn.set()
        outcome = self.outcomes.pop(0) if len(self.outcomes) > 1 else self.outcomes[0]
        if isinstance(outcome, Exception):
            raise outcome
        return outcome  # type: ignore[no-any-return]  # a number or None by now

    async def close(self) -> None:
        self.closed = True

    async def passed(self, count: int) -> None:
        async with asyncio.timeout(5):
            while len(self.woken) < count:
                self.turn.clear()
                await self.turn.wait()


class Still(random.Random):
    """Retries at once."""

    def uniform(self, a: float, b: float) -> float:
        return 0.0


class LoopHarness:
    def __init__(self, *outcomes: Any):
        self.now = 0.0
        self.made: list[Passes] = []
        self.counts: list[int] = []

        def make(namespace: str, name: str, uid: str) -> Passes:
            self.made.append(Passes(*outcomes))
            return self.made[-1]

        self.gone: list[str] = []
        self.loops = Loops(
            make,
            monotonic=lambda: self.now,
            rng=Still(),
            on_count=self.counts.append,
            on_gone=lambda _, name: self.gone.append(name),
        )


@asynccontextmanager
async def operator(config: Path, port: int = 0) -> AsyncIterator[asyncio.subprocess.Process]:
    environment = {**os.environ, "KUBECONFIG": str(config), "OARLOCK_OPERATOR_HOST": "127.0.0.1"}
    environment |= {"OARLOCK_OPERATOR_PORT": str(port), "NO_PROXY": "*"}
    environment.pop("KUBERNETES_SERVICE_HOST", None)
    command = [sys.executable, "-m", "oarlock_operator"]
    process = await asyncio.create_subprocess_exec(*command, env=environment, stderr=asyncio.subprocess.PIPE)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def ends(process: asyncio.subprocess.Process, number: int = signal.SIGTERM) -> None:
    """Sends the signal, and checks that the operator exits cleanly within its Pod's grace period of 30 s."""
    started_at = time.monotonic()
    process.send_signal(number)
    async with asyncio.timeout(60):
        _, stderr = await process.communicate()
    assert process.returncode == 0, stderr.decode()
    assert b"Traceback" not in stderr, stderr.decode()
    assert time.monotonic() - started_at < 25
