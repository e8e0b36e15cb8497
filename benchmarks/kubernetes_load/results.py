"""Defines the saved results, and turns them into a table and an estimate for a larger host."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from benchmarks.kubernetes_load.model import Outcome, Plan
from benchmarks.report.table import markdown, milliseconds, seconds

OARLOCK, TARGET_BASELINE, TARGET_RATIO = "Oarlock", "etcd 3.6", 1.5
GROUPS = ("writes", "reads", "events")


class Step(msgspec.Struct, frozen=True):
    plan: Plan
    outcome: Outcome
    member_cores: list[float]
    loop_cores: list[float]  # This list is empty for etcd.
    generator_cores: float


class Run(msgspec.Struct, frozen=True):
    steps: list[Step]  # The first step has the multiple 1.
    restart: Step

    @property
    def highest(self) -> Step | None:
        sustained = (step for step in self.steps if step.outcome.sustained)
        return max(sustained, key=lambda step: step.plan.multiple, default=None)


def _cores(figures: list[float]) -> str:
    return ", ".join(f"{figure:.2f}" for figure in figures)


def _latencies(step: Step) -> str:
    p99 = step.outcome.p99_ms
    return ", ".join(milliseconds(p99[group]) if group in p99 else "none" for group in GROUPS)


def _step_cells(step: Step, prefix: str = "") -> dict[str, str]:
    return {
        f"{prefix}p99 of writes, reads and watch events": _latencies(step),
        f"{prefix}cores used by each member": _cores(step.member_cores),
        f"{prefix}cores used by each event loop": _cores(step.loop_cores),
        f"{prefix}cores used by the load generator": _cores([step.generator_cores]),
    }


def describe(step: Step) -> str:
    verdict = f"{step.plan.multiple:.2f}x {'sustained' if step.outcome.sustained else 'NOT sustained'}"
    figures = [f"{name} {cell}" for name, cell in _step_cells(step).items() if cell]
    errors = [f"{count} times: {error}" for error, count in step.outcome.errors.items()]
    return "\n      ".join(["; ".join([verdict, *figures]), *errors])


def cells(run: Run) -> dict[str, str]:
    base, restart, highest = run.steps[0], run.restart.outcome, run.highest
    failed = [step.plan.multiple for step in run.steps if not step.outcome.sustained]
    limit = f"{min(failed):.2f}x failed" if failed else "no step failed"
    return {
        **_step_cells(base, "1x: "),
        "Restart: time to list everything": seconds(restart.list_seconds) if restart.list_seconds else "Failed",
        "Restart: p99 of writes, reads and watch events": _latencies(run.restart),
        "Errors at 1x, including the restart": f"{sum(base.outcome.errors.values()) + sum(restart.errors.values()):,}",
        "**Highest sustained multiple**": f"**{highest.plan.multiple:.2f}x** ({limit})"
        if highest
        else f"None ({limit})",
        **(_step_cells(highest, "Highest: ") if highest else {}),
    }


def estimate(runs: Mapping[str, Run]) -> str:
    """Compares Oarlock with the fastest etcd, and extrapolates linearly from the highest sustained step of each."""
    highest = {name: run.highest for name, run in runs.items() if run.highest}
    if (ours := highest.pop(OARLOCK, None)) is None or not highest:
        return ""
    name, theirs = max(highest.items(), key=lambda item: item[1].plan.multiple)
    process_limit, loop_limit = (ours.plan.multiple / max(cores) for cores in (ours.member_cores, ours.loop_cores))
    cores = loop_limit * max(theirs.member_cores) / theirs.plan.multiple
    return (
        f"On this host, Oarlock sustains {ours.plan.multiple / theirs.plan.multiple:.2f} times the load of {name}.\n"
        f"By linear extrapolation, Oarlock's busiest member would fill one core at {process_limit:.1f}x, and its event"
        f" loop alone at {loop_limit:.1f}x.\nFor that load, the busiest member of {name} would need {cores:.1f} cores."
        " With more cores than that for each member, expect etcd to win."
    )


def section(runs: Mapping[str, Run]) -> str:
    columns = {name: cells(runs[name]) for name in sorted(runs)}
    titles = dict.fromkeys(title for column in columns.values() for title in column)
    rows = [[title, *(column.get(title, "") for column in columns.values())] for title in titles]
    return f"{markdown(['Measurement', *columns], rows)}\n\n{estimate(runs)}".strip()


def target(runs: Mapping[str, Run]) -> str:
    multiples = {name: run.highest.plan.multiple if run.highest else 0 for name, run in runs.items()}
    theirs = next((multiple for name, multiple in multiples.items() if name.startswith(TARGET_BASELINE)), 0)
    verdict = "not measured"
    if theirs and OARLOCK in multiples:
        ratio = multiples[OARLOCK] / theirs
        verdict = f"{ratio:.2f}, {'met' if ratio >= TARGET_RATIO else 'MISSED'}"
    return f"Target of {TARGET_RATIO} times the sustained load of {TARGET_BASELINE}: {verdict}"
