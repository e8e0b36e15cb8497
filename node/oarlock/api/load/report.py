"""Reports one member's own load. The other members fetch this report from `GET /admin/load` on the peer port."""

from collections.abc import Iterator, Mapping
from itertools import chain
from time import perf_counter
from typing import Final

from msgspec import Struct
from msgspec.structs import asdict

from oarlock.api.http.request_values import number
from oarlock.api.load.rows import IDLE, Row, condense
from oarlock.runtime.node import Node
from oarlock.runtime.sharing.load import PERIOD_SECONDS, LoadTable, SlowRequest
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service.long_operations import Steps, run_steps
from oarlock.wire.admin_models import name_of
from oarlock.wire.load_models import DEFAULT_SECONDS, MAX_SECONDS, MIN_SECONDS, LoadRates, SlowRequestReport

REPORT_PATH: Final = "/admin/load"


class LoadReport(Struct):
    rows: list[Row]
    slow_requests: list[SlowRequestReport]
    memory_bytes: int
    memory_limit_bytes: int


def parse_seconds(query: Mapping[str, bytes]) -> int:
    return number(query, "seconds", MIN_SECONDS, MAX_SECONDS) or DEFAULT_SECONDS


async def run_report_steps[T](node: Node, steps: Steps[T]) -> T:
    """Runs the steps as their own kind of work, so that they do not queue behind the callers that cause an overload."""
    return await run_steps(node.scheduler, RequestUsage(flow=("reporting",)), steps)


async def own_report(node: Node, seconds: int) -> LoadReport:
    memory = node.memory
    held = (
        Row(caller.name, None, IDLE, caller.used_bytes) for caller in [*memory.callers.values()] if caller.used_bytes
    )
    rows = await run_report_steps(node, condense(chain(recent_rows(node.load, seconds, perf_counter()), held)))
    slow_requests = [_slow_request(name_of(node.node_id), request) for request in node.load.slow_requests]
    return LoadReport(rows, slow_requests, memory.used_bytes, memory.limit_bytes)


def recent_rows(table: LoadTable, seconds: float, now: float) -> Iterator[Row]:
    """Yields rows that add up to the rates of about the last `seconds`. The table may change between two rows.

    A period cannot be divided, so a window that would start within a period starts at the nearer end of that period.
    """
    since, periods = max(now - seconds, table.started_at), list(table.periods)
    for start, _ in periods:
        if start < since < start + PERIOD_SECONDS:
            since = start if since - start < PERIOD_SECONDS / 2 else start + PERIOD_SECONDS
    elapsed = max(now - since, PERIOD_SECONDS / 2)
    for start, rows in reversed(periods):  # The newest period comes first, because it is still growing.
        if start < since:
            return
        for (caller, prefix), load in rows.copy().items():
            yield Row(
                None if caller is None else str(caller),
                None if prefix is None else prefix.decode(errors="backslashreplace"),
                LoadRates(
                    load.requests / elapsed,
                    load.errors / elapsed,
                    load.slow / elapsed,
                    load.request_bytes / elapsed,
                    load.response_bytes / elapsed,
                    load.keys / elapsed,
                ),
            )


def _slow_request(member: str, request: SlowRequest) -> SlowRequestReport:
    fields = asdict(request)
    time_ms = fields.pop("wall_ms")
    return SlowRequestReport(member, time_ms, **fields)
