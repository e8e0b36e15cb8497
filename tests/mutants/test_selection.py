"""Near what has changed, and the others by turns."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from tests.mutants.catalog import SOURCES, Edit, Mutant
from tests.mutants.selection import NEAR, SHARE, chosen, history
from tools import evidence
from tools.ci import rotation


def mutant(number: int, *files: str) -> Mutant:
    return Mutant(f"bug {number}", "", "", ("read",), tuple(Edit(file, "", "") for file in files))


MANY = [mutant(number, f"node/{'abcdefgh'[number % 8]}/{number}.py") for number in range(200)]


def test_rotation_selects_every_mutant_once() -> None:
    turns = [chosen(MANY, [], commits) for commits in range(1000, 1000 + -(-len(MANY) // SHARE))]
    assert all(len(turn) <= SHARE for turn in turns)
    assert sorted(mutant.name for turn in turns for mutant in turn) == sorted(mutant.name for mutant in MANY)


def test_mutants_in_the_most_recently_changed_file_come_first() -> None:
    found = chosen(MANY, ["node/c/10.py", "node/b/1.py", "README.md"], 0)
    assert [mutant.name for mutant in found[:2]] == ["bug 10", "bug 1"]
    assert {mutant.name for mutant in found[2:NEAR]} <= {
        f"bug {number}" for number in range(200) if number % 8 in (1, 2)
    }


def test_mutant_that_edits_several_changed_files_is_selected_once() -> None:
    two = mutant(0, "node/a/1.py", "node/b/2.py")
    assert chosen([two], ["node/b/2.py", "node/a/1.py"], 7) == [two]


def test_number_of_selected_mutants_is_limited() -> None:
    found = chosen(MANY, [edit.file for mutant in MANY for edit in mutant.edits], 3)
    assert NEAR < len(found) <= NEAR + SHARE


def test_history_without_git_has_no_changes_and_rotation_number_0(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    monkeypatch.delenv("OARLOCK_ROTATION", raising=False)
    assert history() == ([], 0)


def test_unknown_commit_falls_back_to_the_uncommitted_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """As in a shallow clone."""
    monkeypatch.setattr(evidence, "commit_of", lambda part: None)
    never_run = history()
    monkeypatch.setattr(evidence, "commit_of", lambda part: "0" * 40)
    assert history() == never_run
    assert all(file.startswith(SOURCES) for file in never_run[0])


def test_the_rotation_number_counts_commits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("OARLOCK_ROTATION", raising=False)
    monkeypatch.setattr(rotation, "ROOT", tmp_path)
    git = ["git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@example.org"]
    subprocess.run([*git, "init", "-q"], check=True)
    for commits in range(3):
        assert rotation.number() == commits
        subprocess.run([*git, "commit", "-q", "--allow-empty", "--no-gpg-sign", "-m", "test"], check=True)
