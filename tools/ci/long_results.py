"""Stores the latest result of each long scenario in the repository, and summarizes the results of a part.

* A result applies to the content of the sources, so it stays valid in another clone and after unrelated commits.
* A scenario runs only once on the same sources, because a repetition could hide a failure.
* A result lists all failed attempts that preceded it, so a pass after several attempts is visible.
* A part has passed only if each of its scenarios has a result, and all of them have passed.
"""

import json
import statistics
from collections import Counter
from collections.abc import Collection, Mapping
from typing import Any

from tools.ci import evidence

Result = dict[str, Any]
"""A scenario returns `passed`, `seconds`, `counts`, and perhaps `failure`, `pauses`, `survivors` or `permissions`.

A stored result also has the hash of its `sources`, and `commits`, which maps each tested commit to the time of its run.
If earlier attempts have failed, `failed_attempts` lists their commits, oldest first.
`failure_messages` then has the `failure` of each of those commits.
"""


def read(part: str) -> dict[str, Result]:
    file = evidence.ROOT / evidence.RESULTS / f"{part}.json"
    return json.loads(file.read_text()) if file.exists() else {}


def write(part: str, results: Mapping[str, Result]) -> None:
    """Replaces the file atomically. Each scenario has one line, which keeps diffs and merges simple."""
    file = evidence.ROOT / evidence.RESULTS / f"{part}.json"
    file.parent.mkdir(parents=True, exist_ok=True)
    lines = ",\n".join(f"{json.dumps(name)}: {json.dumps(result)}" for name, result in sorted(results.items()))
    partial = file.with_suffix(".partial")
    partial.write_text(f"{{\n{lines}\n}}\n")
    partial.replace(file)


def is_due(result: Result | None, sources: str, *, fixed: bool) -> bool:
    """Returns True if a scenario has to run. With `fixed`, a pass on different sources still counts."""
    return result is None or (result["sources"] != sources and not (fixed and result["passed"]))


def with_failed_attempts(result: Result, previous: Result | None) -> Result:
    """Returns `result` with the failures of the stored result that it replaces, even if that result was a pass."""
    if previous is None:
        return result
    if previous["passed"]:
        return {**result, **{key: previous[key] for key in ("failed_attempts", "failure_messages") if key in previous}}
    commits = previous["commits"]  # A group of mutants has several commits if only its survivors were repeated.
    commit = max(commits, key=commits.get)
    messages = {**previous.get("failure_messages", {}), commit: previous.get("failure", "")}
    return {**result, "failed_attempts": [*previous.get("failed_attempts", ()), commit], "failure_messages": messages}


def summarize(
    part: str, names: Collection[str], results: Mapping[str, Result], failed_checks: Collection[str] = ()
) -> evidence.Run:
    """Returns the row of a part whose scenarios are `names`. At least one scenario must have a result."""
    time, commit = min((time, commit) for result in results.values() for commit, time in result["commits"].items())
    notes = [_figures(results.values())]
    if missing := [name for name in names if name not in results]:
        notes.append(f"no result for {len(missing)} of {len(names)} scenarios")
    for name, result in sorted(results.items()):
        if attempts := result.get("failed_attempts"):
            verb = "passed" if result["passed"] else "failed again"
            noun = "attempt" if len(attempts) == 1 else "attempts"
            notes.append(f'"{name}" {verb} after {len(attempts)} failed {noun}')
    if failed := [*(name for name, result in results.items() if not result["passed"]), *failed_checks]:
        notes.append("failed: " + ", ".join(f'"{name}"' for name in failed))
    outcome = "failed" if failed else "incomplete" if missing else "passed"
    return evidence.Run(part, commit, time.partition("T")[0], outcome, "; ".join(notes))


def _figures(results: Collection[Result]) -> str:
    counts: Counter[str] = Counter()
    for result in results:
        counts.update(result["counts"])
    minutes = sum(result["seconds"] for result in results) / 60
    figures = ", ".join([*(f"{count:,} {what}" for what, count in counts.items()), f"{minutes:.0f} minutes"])
    if pauses := [(seconds, name) for result in results for seconds, name in result.get("pauses", ())]:
        median, (longest, cause) = statistics.median(seconds for seconds, _ in pauses), max(pauses)
        figures += f"; median client pause {median:.1f} s, longest {longest:.1f} s ({cause})"
    return figures
