"""Completion and the list of commands import at most one command."""

import os
import subprocess
import sys

import pytest
from typer.testing import CliRunner

from oarlock.cli.app import COMMANDS, build_app, build_outline

PROGRAM = """
import atexit, sys
from oarlock.cli import main
atexit.register(lambda: print(*sys.modules, file=sys.stderr))
main()
"""


def test_the_outline_has_the_help_of_the_real_commands():
    outline, real = (CliRunner().invoke(app, ["--help"]).output for app in (build_outline(), build_app()))
    assert sorted(outline.splitlines()) == sorted(real.splitlines())


@pytest.mark.slow
@pytest.mark.parametrize("shell", ["bash", "zsh"])
@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("oarlock ", "serve"),
        ("oarlock ge", "get"),
        ("oarlock get --", "--endpoint"),
        ("oarlock -e http://a lease ", "grant"),
    ],
)
def test_completion_imports_no_other_command(shell, line, expected):
    bash = {"COMP_WORDS": line, "COMP_CWORD": str(line.count(" "))}
    env = {"_OARLOCK_COMPLETE": f"complete_{shell}", **(bash if shell == "bash" else {"_TYPER_COMPLETE_ARGS": line})}
    done = subprocess.run([sys.executable, "-c", PROGRAM], env=os.environ | env, capture_output=True, text=True)
    assert expected in done.stdout
    assert "oarlock.cli.app" in done.stderr.split()
    assert {"oarlock.cli.serve.command", "pydantic"} & set(done.stderr.split()) == set()


@pytest.mark.slow
@pytest.mark.parametrize("name", COMMANDS)
def test_every_command_can_be_completed_with_lazy_imports(name):
    env = {"_OARLOCK_COMPLETE": "complete_bash", "COMP_WORDS": f"oarlock {name} --", "COMP_CWORD": "2"}
    done = subprocess.run([sys.executable, "-m", "oarlock.cli"], env=os.environ | env, capture_output=True, text=True)
    assert (done.stderr, "--help" in done.stdout.split()) == ("", True)
