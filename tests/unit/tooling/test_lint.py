"""What ruff has to find is found: a rule that was switched off by mistake shows here."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize(
    ("line", "rule"),
    [
        ("import pickle; pickle.loads(data)", "S301"),
        ("import marshal; marshal.loads(data)", "S302"),
        ("import yaml; yaml.load(data, yaml.Loader)", "S506"),
        ("eval(data)", "S307"),
        ("exec(data)", "S102"),
    ],
)
def test_lint_rejects_unsafe_deserialization_eval_and_exec(line: str, rule: str) -> None:
    ruff = Path(sys.executable).parent / "ruff"
    for file in ("node/oarlock/new.py", "operator/oarlock_operator/new.py"):
        command = [ruff, "check", "--no-cache", "--output-format=concise", f"--stdin-filename={file}", "-"]
        done = subprocess.run(command, input=f"data = input()\n{line}\n", cwd=ROOT, capture_output=True, text=True)
        assert f" {rule} " in done.stdout, done.stderr
