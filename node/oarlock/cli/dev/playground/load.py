"""Generates a light write load for the playground, and measures how long the cluster could not accept writes.

* The load is limited to one request at a time and `RATE` requests per second. The constant `SECONDS` limits its
  duration.
* The requests carry the token of the user who started the load. The token is discarded when the load ends.
"""

import asyncio
import itertools
import time
from collections.abc import Iterable

import msgspec

from oarlock.api.http.errors import ApiError, Headers
from oarlock.cli.dev.hints import COMMANDS, Example
from oarlock.cli.dev.playground.forwarding import Forwarder
from oarlock.client.diagnostics import problem_of

RATE = 20
SECONDS = 300
KEYS = 10
KEY_PREFIX = "playground/"
REJECTED = 409


class Workload(msgspec.Struct, frozen=True):
    """The writes that the load generator sends. It cycles through the paths in `targets`.

    If `body` is None, each write sends its own sequence number as the body. `fallback` takes over once the state
    machine rejects a write.
    """

    description: str
    method: str
    targets: tuple[str, ...]
    body: bytes | None
    fallback: Workload | None = None


class LoadReport(msgspec.Struct):
    """The counters of the load generator's current or last run.

    `longest_gap_seconds` is the longest time during which no write was acknowledged.
    """

    running: bool = False
    acknowledged: int = 0
    failed: int = 0
    longest_gap_seconds: float = 0.0
    error: str = ""  # The reason why the load ended early.


def workload_for(examples: Iterable[Example] | None) -> Workload | None:
    """Returns the writes for the load generator to send.

    For a custom state machine, the workload repeats the first command in `examples`. Many commands succeed only once,
    such as one that opens an account, so each further command is the fallback of the previous command. The result is
    None if there is no command. For the key-value store, `examples` is None, and the workload writes keys.
    """
    if examples is None:
        targets = tuple(f"/v1/kv/{KEY_PREFIX}{number}" for number in range(KEYS))
        return Workload(f"writes to keys below {KEY_PREFIX}", "PUT", targets, None)
    workload: Workload | None = None
    for target, body in reversed([example for example in examples if example.target.startswith(COMMANDS)]):
        description = f"calls of the command {target.removeprefix(COMMANDS)} {body or ''}".rstrip()
        if workload is not None:
            description += f" and, after a rejection, {workload.description}"
        workload = Workload(description, "POST", (target,), (body or "").encode(), workload)
    return workload


class Load:
    def __init__(self, forwarder: Forwarder) -> None:
        self.report = LoadReport()
        self._forwarder = forwarder
        self._task: asyncio.Task[None] | None = None

    def start(self, workload: Workload, credentials: Headers) -> None:
        """Starts the load, unless it is already running."""
        if not self.report.running:
            self.report = LoadReport(running=True)
            self._task = asyncio.create_task(self._run(workload, credentials, self.report))

    def stop(self) -> None:
        self.report.running = False
        if self._task is not None:
            self._task.cancel()
            self._task = None

    async def _run(self, workload: Workload, credentials: Headers, report: LoadReport) -> None:
        try:
            async with asyncio.timeout(SECONDS):
                await self._write(workload, credentials, report)
        except TimeoutError:
            pass
        finally:
            report.running = False

    async def _write(self, workload: Workload, credentials: Headers, report: LoadReport) -> None:
        """Sends writes at a steady rate, and stops if a member returns an error that is not temporary."""
        acknowledged_at = time.monotonic()
        for number in itertools.count(1):
            started = time.monotonic()
            target = workload.targets[(number - 1) % len(workload.targets)]
            body = b"%d" % number if workload.body is None else workload.body
            try:
                response = await self._forwarder.call(workload.method, target.encode(), credentials, body)
            except ApiError:
                response = None
            now = time.monotonic()
            report.longest_gap_seconds = max(report.longest_gap_seconds, round(now - acknowledged_at, 2))
            if response is not None and response.is_success:
                report.acknowledged, acknowledged_at = report.acknowledged + 1, now
            elif response is not None and response.status_code == REJECTED and workload.fallback is not None:
                workload = workload.fallback
            else:
                report.failed += 1
                if response is not None and response.status_code not in (429, 503, 504):
                    report.error = str(problem_of(response).get("detail"))
                    return
            await asyncio.sleep(started + 1 / RATE - now)
