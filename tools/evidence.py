"""Reads and writes docs/evidence.md: what `make test-long` ran last, on which commit, and how it ended.

    evidence.py        says how old that is, a line a part

Rules: what is written replaces one part alone. Reading needs neither git nor the commits (a source archive, a shallow
clone).
"""

from __future__ import annotations

import datetime
import pathlib
import subprocess
from dataclasses import dataclass

ROOT = pathlib.Path(__file__).resolve().parents[1]
PAGE = ROOT / "docs/evidence.md"

SOURCES = (  # what a long test tests, or is made of
    *("node", "operator", "charts", "manifests", "Dockerfile", "requirements", "pyproject.toml", "tests"),
    ":!tests/simulation/kept.json",  # a soak writes it
)

_HEAD = """\
# What the long tests have shown

`make test-long PART=...` runs tests that take too long for `make test`, and writes its part of this page once they all
have run. A row is about its commit alone; `git log COMMIT..` lists what has changed since.

* **e2e**: a real Kubernetes of three nodes; clusters are installed, scaled, updated, broken and deleted under load.
* **chaos**: real members under load lose processes, networks, disks and clocks.
* **alerts**: real faults fire each alert in a real Prometheus; what the runbook says is done, and it clears.
* **mutants**: known bugs are planted in the sources, one at a time, and the tests have to catch each.
* **soak**: whole clusters run in a simulation; each story has new random faults.

| part | commit | date | outcome | figures |
|---|---|---|---|---|
"""


@dataclass(frozen=True)
class Run:
    """The last whole run of a part."""

    part: str
    commit: str
    date: str  # YYYY-MM-DD
    outcome: str  # passed | failed
    figures: str
    tests: tuple[str, ...] = ()  # those that passed, as path::name[id]


def parse(page: str) -> dict[str, Run]:
    rows: dict[str, tuple[str, ...]] = {}
    tests: dict[str, list[str]] = {}
    part = ""
    for line in page.splitlines():
        if line.startswith("| ") and not line.startswith("| part |"):
            cells = line.strip("| ").split(" | ")
            if len(cells) != 5:
                raise ValueError(f"docs/evidence.md: a row needs a part, commit, date, outcome and figures: {line}")
            rows[cells[0]] = (cells[1].strip("`"), *cells[2:])
        elif line.startswith("## "):
            part = line.removeprefix("## ").partition(":")[0]
        elif line.startswith("* `"):
            tests.setdefault(part, []).append(line.removeprefix("* `").removesuffix("`"))
    return {name: Run(name, *row, tuple(tests.get(name, ()))) for name, row in rows.items()}


def render(runs: dict[str, Run]) -> str:
    rows = [f"| {r.part} | `{r.commit}` | {r.date} | {r.outcome} | {r.figures} |\n" for r in runs.values()]
    lists = [
        f"\n## {r.part}: {len(r.tests)} tests passed\n\n" + "".join(f"* `{test}`\n" for test in r.tests)
        for r in runs.values()
        if r.tests
    ]
    return _HEAD + "".join(rows + lists)


def read() -> dict[str, Run]:
    return parse(PAGE.read_text()) if PAGE.exists() else {}


def write(run: Run) -> None:
    """Replaces that part of the page."""
    PAGE.write_text(render({**read(), run.part: run}))


def git(*arguments: str) -> str | None:
    """What git says, or None if it fails or is not there."""
    try:
        return subprocess.run(["git", *arguments], cwd=ROOT, check=True, capture_output=True, text=True).stdout.strip()
    except (OSError, subprocess.CalledProcessError):
        return None


def commit_of(part: str) -> str | None:
    """The commit on which all of a part passed last; None if it did not, or if git or the commit is not there."""
    run = read().get(part)
    if run is None or run.outcome != "passed":
        return None
    return git("rev-parse", "--verify", "--quiet", f"{run.commit}^{{commit}}")


def head() -> str:
    """The commit that is checked out. Raises SystemExit if a source differs from it."""
    commit = git("rev-parse", "HEAD")
    if commit is None:
        raise SystemExit("evidence names a commit, and git finds none here: run this in a clone of the repository")
    refuse_changes(commit)
    return commit


def refuse_changes(commit: str) -> None:
    """Raises SystemExit if a source is not as this commit has it."""
    changed = git("diff", "--name-only", commit, "--", *SOURCES)
    new = git("ls-files", "--others", "--exclude-standard", "--", *SOURCES)
    if changed or new or changed is None or new is None:
        names = "\n".join(filter(None, (changed, new)))
        raise SystemExit(
            f"evidence names a commit, and these files differ from {commit[:12]}; commit or stash:\n{names}"
        )


def age(run: Run, today: datetime.date) -> str:
    """How long ago it ran; the commits since then only if git has them."""
    days = (today - datetime.date.fromisoformat(run.date)).days
    commits = git("rev-list", "--count", f"{run.commit}..HEAD")
    return f"{days} days" + (f" and {commits} commits" if commits else "") + " ago"


def main() -> None:
    today = datetime.datetime.now(datetime.UTC).date()
    for run in read().values():
        print(f"long tests: {run.part} {run.outcome} {age(run, today)}, on {run.commit}")


if __name__ == "__main__":
    main()
