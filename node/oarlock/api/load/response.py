"""Merges the members' reports into the response of `GET /v1/load`. The functions are pure."""

from collections.abc import Mapping
from functools import reduce
from typing import Final

from msgspec.structs import astuple

from oarlock.api.load.report import LoadReport
from oarlock.api.load.rows import IDLE, add_rates, by_caller, condense, estimated_work, weight
from oarlock.service.long_operations import Steps
from oarlock.wire.admin_models import name_of
from oarlock.wire.load_models import CallerLoad, LoadRates, LoadResponse, MemberLoad, PrefixLoad

MAX_SLOW_REQUESTS: Final = 60


def load_response(
    results: Mapping[str, LoadReport | str], seen_by: str, time_ms: int, seconds: int
) -> Steps[LoadResponse]:
    """`results` has each member's report, or the reason why the report is missing, by node ID."""
    reports = [result for result in results.values() if isinstance(result, LoadReport)]
    rows = yield from condense(row for report in reports for row in report.rows)
    callers = yield from by_caller(rows)
    all_work = sum(estimated_work(row.per_second) for row in callers) or 1
    slow_requests = [request for report in reports for request in report.slow_requests]

    def share(rates: LoadRates) -> float:
        return round(estimated_work(rates) / all_work, 4)

    return LoadResponse(
        time_ms=time_ms,
        seen_by=seen_by,
        seconds=seconds,
        members=[_member(node_id, results[node_id]) for node_id in sorted(results)],
        callers=[
            CallerLoad(row.caller, share(row.per_second), _rounded(row.per_second), row.memory_bytes)
            for row in sorted(callers, key=weight, reverse=True)
        ],
        prefixes=[
            PrefixLoad(row.caller, row.prefix, share(row.per_second), _rounded(row.per_second))
            for row in sorted(rows, key=lambda row: -estimated_work(row.per_second))
            if row.per_second != IDLE
        ],
        slow_requests=sorted(slow_requests, key=lambda request: -request.time_ms)[:MAX_SLOW_REQUESTS],
    )


def _member(node_id: str, result: LoadReport | str) -> MemberLoad:
    if isinstance(result, str):
        return MemberLoad(node_id, name_of(node_id), result, None, None, None)
    rates = reduce(add_rates, (row.per_second for row in result.rows), IDLE)
    return MemberLoad(node_id, name_of(node_id), None, _rounded(rates), result.memory_bytes, result.memory_limit_bytes)


def _rounded(rates: LoadRates) -> LoadRates:
    return LoadRates(*(round(rate, 3) for rate in astuple(rates)))
