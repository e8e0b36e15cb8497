"""Computes the figures of a run from the client's observations, and formats the saved results."""

import itertools
from collections import Counter

from benchmarks.noisy_clients.results import Observation, QuietOutput, summarize
from benchmarks.partial_failures.scenarios import SCENARIOS
from benchmarks.report.table import markdown, seconds
from msgspec import Struct

BEHIND_SECONDS = 5  # A watch has fallen behind if its lag has ever exceeded this time.


class Figures(Struct):
    calls: dict[str, int]  # by kind
    failed: dict[str, int]
    p99_ms: dict[str, float]
    errors: dict[str, int]
    last_failure_seconds: float | None  # from the start of the fault to the start of the last failed call
    write_gap_seconds: float
    watch_lag_seconds: list[float]  # the longest lag of each watch; empty if no put succeeded
    lost_leases: int

    @property
    def watches_behind(self) -> int:
        return sum(lag > BEHIND_SECONDS for lag in self.watch_lag_seconds)


class Run(Struct):
    seconds: int
    leader: str
    evidence: dict[str, str]  # by affected member
    elections: int | None  # None if no member reported its term
    exited_members: int
    client: Figures

    @property
    def is_undisturbed(self) -> bool:
        client = self.client
        return self.elections == 0 and not (client.failed or client.lost_leases or client.watches_behind)


Results = dict[str, dict[str, Run]]  # by scenario, and then by the title of the system


def figures_of(output: QuietOutput, start: float, end: float) -> Figures:
    """Evaluates the calls that started between these times, which are in seconds since the client began.

    A watch's lag counts from the response to the put, so a slow write is not also reported as a slow watch. A missing
    event counts until the client stopped waiting for it.
    """
    calls = [one for one in output.observations if one.kind != "event" and start <= one.at_seconds < end]
    failed = [one for one in calls if one.error]
    written = {one.at_seconds: _ended_at(one) for one in output.observations if one.kind == "put" and not one.error}
    progress = [start, *sorted(at for at in written.values() if start < at < end), end]
    lags: dict[int, float] = {}
    for one in output.observations:
        if one.kind == "event" and one.at_seconds >= start and one.at_seconds in written:
            lags[one.member] = max(lags.get(one.member, 0), _ended_at(one) - written[one.at_seconds])
    summary = summarize(QuietOutput(calls, output.lost_leases))
    return Figures(
        calls=summary.samples,
        failed=dict(Counter(one.kind for one in failed)),
        p99_ms=summary.p99_ms,
        errors=summary.errors,
        last_failure_seconds=max((round(one.at_seconds - start, 3) for one in failed), default=None),
        write_gap_seconds=round(max(later - earlier for earlier, later in itertools.pairwise(progress)), 3),
        watch_lag_seconds=[round(lags[member], 3) for member in sorted(lags)],
        lost_leases=output.lost_leases,
    )


def _ended_at(observed: Observation) -> float:
    return observed.at_seconds + observed.milliseconds / 1000


def cells(run: Run) -> dict[str, str]:
    """Returns the figures of a run by column."""
    client = run.client
    return {
        "Failed puts": f"{client.failed.get('put', 0)} of {client.calls['put']}",
        "Failed reads": f"{client.failed.get('get', 0)} of {client.calls['get']}",
        "p99": f"{client.p99_ms['request']:,.0f} ms",
        "Longest time without a write": seconds(client.write_gap_seconds),
        "Elections": "unknown" if run.elections is None else str(run.elections),
        "Lost leases": str(client.lost_leases),
        "Watches behind": str(client.watches_behind) if client.watch_lag_seconds else "no writes",
    }


def section(results: Results) -> str:
    rows, durations = [], set()
    for name, scenario in SCENARIOS.items():
        for system, run in sorted(results.get(name, {}).items()):
            title = f"{system} ({run.exited_members} exited)" if run.exited_members else system
            rows.append({"Fault": scenario.title, "Member": scenario.target, "System": title, **cells(run)})
            if scenario.stall_seconds is None:
                durations.add(run.seconds)
    if not rows:
        return "No scenario has a result."
    table = markdown(list(rows[0]), [list(row.values()) for row in rows])
    lasted = " or ".join(map(str, sorted(durations)))
    return f"A fault without a stated duration lasted {lasted} s.\n\n{table}" if durations else table
