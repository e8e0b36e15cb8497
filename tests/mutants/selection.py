"""Selects the mutants for CI: those near code that changed since the last full run, and a share of the others."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from pathlib import PurePosixPath

from tests.mutants.catalog import ROOT, SOURCES, Mutant
from tools import evidence
from tools.ci import rotation

# The tier has 3 minutes on two cores. A run takes 8 s of processor time, some take a minute: 22 have room, whichever
# they are.
NEAR, SHARE = 10, 12


def chosen(mutants: Sequence[Mutant], changed: Sequence[str], commits: int) -> list[Mutant]:
    """`changed`: the files, the one that changed last first. `commits` counts up, so that every bug has its turn."""
    turns = -(-len(mutants) // SHARE)
    near = sorted(
        (mutant for mutant in mutants if _distance(mutant, changed)), key=lambda mutant: _distance(mutant, changed)
    )[:NEAR]
    return [*near, *(mutant for mutant in mutants[commits % turns :: turns] if mutant not in near)]


def _distance(mutant: Mutant, changed: Sequence[str]) -> tuple[int, ...]:
    """Bugs in files that changed come before others in their packages; () for those elsewhere."""
    files = {edit.file for edit in mutant.edits}
    packages = {PurePosixPath(file).parent for file in files}
    for far, near in enumerate((files.__contains__, lambda file: PurePosixPath(file).parent in packages)):
        if places := [place for place, file in enumerate(changed) if near(file)]:
            return far, min(places)
    return ()


def history() -> tuple[list[str], int]:
    """The changed files and the rotation number, as `chosen` takes them. Without git, no file counts as changed."""
    changed = _git("diff", "--name-only", "HEAD", "--", *SOURCES)
    if last := evidence.commit_of("mutants"):
        changed += _git("log", "--format=", "--name-only", f"{last}..HEAD", "--", *SOURCES)
    return list(dict.fromkeys(changed)), rotation.number()


def _git(*arguments: str) -> list[str]:
    """The lines of its answer; none where there is no git, no repository, or no such commit."""
    try:
        done = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True)
    except FileNotFoundError:
        return []
    return done.stdout.split() if done.returncode == 0 else []
