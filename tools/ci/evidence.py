"""Reads and writes the page with the last result of each part of `make test-long`.

Run as a script, it prints the age of each result. Writing a result leaves the other parts unchanged. Reading needs
neither git nor the named commits, so it also works in a source archive or a shallow clone.
"""

import datetime
import hashlib
import pathlib
import subprocess
from dataclasses import dataclass

ROOT = pathlib.Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs/development/long-test-results.md"
RESULTS = "tests/long-results"  # This directory has the result of each scenario (tools/ci/long_results.py).
PARTS = (
    *("tiers", "e2e", "chaos", "alerts", "deployment", "etcd"),
    *("kubernetes", "large-store", "limits", "mutants", "soak"),
)
NOT_RUN = "not run"

SOURCES = (  # The outcome of a long test can depend on these paths.
    *("node", "operator", "charts", "manifests", "Dockerfile", "requirements", "pyproject.toml"),
    *("tests", "tools", "benchmarks", "examples", "Makefile", ".dockerignore"),
    # Some scenarios run the commands of these pages.
    *("docs/install.md", "docs/quick-start.md", "docs/use", "docs/run", "docs/etcd", "docs/machines"),
    "docs/reference/etcd.md",  # A test compares its tables with the alerts that fire.
    f":!{RESULTS}",
    ":!tests/simulation/kept.json",  # a soak writes it
)

_HEAD = """\
# Long test results

`make test-long` writes this page. Each row shows the oldest commit and date among the results of a part's scenarios.
A part is **incomplete** if no scenario has failed, but some have no result. `tests/long-results` has every result, and
its `causes.toml` has the known causes of failed attempts.

| Part | Commit | Date | Outcome | Result |
|---|---|---|---|---|
"""


@dataclass(frozen=True)
class Run:
    """The row of a part on the page."""

    part: str
    commit: str  # the commit of the oldest result
    date: str  # YYYY-MM-DD
    outcome: str  # passed | failed | incomplete
    figures: str


def parse(page: str) -> dict[str, Run]:
    runs = {}
    for line in page.splitlines():
        if line.startswith("| ") and not line.startswith("| Part |") and f"| {NOT_RUN} |" not in line:
            cells = line.strip("| ").split(" | ")
            if len(cells) != 5:
                raise ValueError(f"{PAGE.name}: a row needs a part, commit, date, outcome and result: {line}")
            runs[cells[0]] = Run(cells[0], cells[1].strip("`"), *cells[2:])
    return runs


def render(runs: dict[str, Run]) -> str:
    return _HEAD + "".join(_row(runs.get(part, Run(part, "", "", NOT_RUN, ""))) for part in PARTS)


def _row(run: Run) -> str:
    commit = f"`{run.commit}`" if run.commit else ""
    return f"| {run.part} | {commit} | {run.date} | {run.outcome} | {run.figures} |\n"


def read() -> dict[str, Run]:
    return parse(PAGE.read_text()) if PAGE.exists() else {}


def write(run: Run) -> None:
    """Replaces that part of the page."""
    PAGE.write_text(render({**read(), run.part: run}))


def git(*arguments: str) -> str | None:
    """Returns Git's output, or None if the command fails or Git is not installed."""
    try:
        return subprocess.run(["git", *arguments], cwd=ROOT, check=True, capture_output=True, text=True).stdout.strip()
    except OSError, subprocess.CalledProcessError:
        return None


def tested_commit() -> str:
    """Returns the last commit that changed a source. Raises SystemExit if a source differs from it."""
    commit = git("log", "-1", "--format=%H", "--", *SOURCES)
    if not commit:
        raise SystemExit("evidence names a commit, and git finds none here: run this in a clone of the repository")
    refuse_changes(commit)
    return commit[:12]


def source_hash() -> str:
    """Identifies the content of the committed sources. Unlike a commit, it survives a rebase or a shallow clone."""
    empty_tree = git("hash-object", "-t", "tree", "/dev/null")
    files = empty_tree and git("diff-tree", "-r", "-z", empty_tree, "HEAD", "--", *SOURCES)
    if not files:
        raise SystemExit("git cannot list the committed sources: run this in a clone of the repository")
    return hashlib.sha256(files.encode()).hexdigest()[:16]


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
