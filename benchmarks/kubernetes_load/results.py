"""Defines the saved results, and turns them into a table and an estimate for a larger host."""

import statistics

import msgspec
from benchmarks.harness.rounds import MIN_ROUNDS
from benchmarks.kubernetes_load.model import Outcome, Plan
from benchmarks.report.table import Row, at_least, markdown, milliseconds, paired, seconds

OARLOCK, TARGET_BASELINE, TARGET_RATIO = "Oarlock", "etcd", 1.5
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

    @property
    def multiple(self) -> float:
        """The highest sustained multiple, or 0 if every step has failed."""
        return self.highest.plan.multiple if self.highest else 0


Rounds = dict[str, list[Run]]  # by system, with one run for each round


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


def _limit(run: Run) -> str:
    failed = [step.plan.multiple for step in run.steps if not step.outcome.sustained]
    limit = f"{min(failed):.2f}x failed" if failed else "no step failed"
    return f"{run.multiple:.2f}x ({limit})" if run.highest else f"None ({limit})"


def _median(runs: list[Run]) -> Run:
    median = statistics.median_low(run.multiple for run in runs)
    return next(run for run in runs if run.multiple == median)


def cells(runs: list[Run]) -> dict[str, str]:
    """Describes the round with the median multiple. The errors and the multiples cover all rounds."""
    run = _median(runs)
    restart, highest = run.restart.outcome, run.highest
    errors = sum(sum(step.outcome.errors.values()) for one in runs for step in (one.steps[0], one.restart))
    return {
        **_step_cells(run.steps[0], "1x: "),
        "Restart: time to list everything": seconds(restart.list_seconds) if restart.list_seconds else "Failed",
        "Restart: p99 of writes, reads and watch events": _latencies(run.restart),
        "Errors at 1x in all rounds, including the restarts": f"{errors:,}",
        "Highest sustained multiple in each round": ", ".join(map(_limit, runs)),
        "**Highest sustained multiple, median**": f"**{run.multiple:.2f}x**" if highest else "None",
        **(_step_cells(highest, "Highest: ") if highest else {}),
    }


def _ratio(rounds: Rounds, baseline: str) -> Row | None:
    """Returns None if there are too few rounds, or if the baseline has sustained no load in one of them."""
    ours, theirs = ([run.multiple for run in rounds.get(name, ())] for name in (OARLOCK, baseline))
    if min(len(ours), len(theirs)) < MIN_ROUNDS or not all(theirs):
        return None
    return paired("", ours, theirs, str, at_least(TARGET_RATIO), baseline=baseline)


def estimate(rounds: Rounds) -> str:
    """Compares Oarlock with the fastest etcd, and extrapolates linearly from the median round of each."""
    highest = {name: step for name, runs in rounds.items() if (step := _median(runs).highest)}
    if (ours := highest.pop(OARLOCK, None)) is None or not highest:
        return ""
    name, theirs = max(highest.items(), key=lambda item: item[1].plan.multiple)
    if (ratio := _ratio(rounds, name)) is None:
        return ""
    process_limit, loop_limit = (ours.plan.multiple / max(cores) for cores in (ours.member_cores, ours.loop_cores))
    cores = loop_limit * max(theirs.member_cores) / theirs.plan.multiple
    return (
        f"On this host, Oarlock sustains {ratio.found} the load of {name}.\n"
        f"By linear extrapolation, Oarlock's busiest member would fill one core at {process_limit:.1f}x, and its event"
        f" loop alone at {loop_limit:.1f}x.\nFor that load, the busiest member of {name} would need {cores:.1f} cores."
        " With more cores than that for each member, expect etcd to win."
    )


def section(rounds: Rounds) -> str:
    columns = {name: cells(rounds[name]) for name in sorted(rounds)}
    titles = dict.fromkeys(title for column in columns.values() for title in column)
    rows = [[title, *(column.get(title, "") for column in columns.values())] for title in titles]
    return f"{markdown(['Measurement', *columns], rows)}\n\n{estimate(rounds)}".strip()


def target(rounds: Rounds) -> str:
    ratio = _ratio(rounds, next((name for name in rounds if name.startswith(TARGET_BASELINE)), TARGET_BASELINE))
    verdict = f"{ratio.found}, {'met' if ratio.holds else 'MISSED'}" if ratio else "not measured"
    return f"Target of {TARGET_RATIO} times the sustained load of {TARGET_BASELINE}: {verdict}"
