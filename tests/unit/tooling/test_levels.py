"""Runs pytest with tests/support/levels.py on a small project, to check which tests each level selects."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
MARKERS = {"unit": ("plain", "slow"), "chaos": ("long", "long"), "etcd": ("long",)}
CASES = "import pytest\n@pytest.mark.ci_cases('{}')\n@pytest.mark.parametrize('n', 'abc')\ndef test_costly(n): pass"

pytestmark = pytest.mark.slow


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths = tests/unit\nmarkers = plain\n")
    for tier, markers in MARKERS.items():
        tests = [f"@pytest.mark.{marker}\ndef test_{tier}{number}(): pass" for number, marker in enumerate(markers)]
        (tmp_path / "tests" / tier).mkdir(parents=True)
        (tmp_path / "tests" / tier / f"test_{tier}.py").write_text("\n".join(["import pytest", *tests]))
    (tmp_path / "conftest.py").write_text('pytest_plugins = ["tests.support.levels"]')
    return tmp_path


def collect(directory: Path, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    variables |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-q", "--collect-only", "-o", f"pythonpath='{ROOT}'", *arguments]
    return subprocess.run(command, cwd=directory, env=os.environ | variables, capture_output=True, text=True)


@pytest.mark.parametrize(
    ("arguments", "selected"),
    [
        ("", "unit0"),
        ("tests", "unit0 unit1"),
        ("tests --without-quick", "unit1"),
        ("tests --level=quick", "unit0"),
        ("tests --level=long", "chaos0 chaos1 etcd0 unit0 unit1"),
        ("tests/etcd/test_etcd.py::test_etcd0", "etcd0"),
    ],
)
def test_the_level_selects_tests_by_their_markers(project: Path, arguments: str, selected: str) -> None:
    lines = collect(project, *arguments.split()).stdout.splitlines()
    assert [line.partition("::test_")[2] for line in lines if "::" in line] == selected.split()


@pytest.mark.parametrize(
    ("arguments", "selected"), [("", "b"), ("--level=long", "abc"), ("--level=long -m long", "ac")]
)
def test_cases_that_ci_does_not_run_are_long(project: Path, arguments: str, selected: str) -> None:
    (project / "test_cases.py").write_text(CASES.format("b"))
    output = collect(project, "test_cases.py", *arguments.split()).stdout
    assert re.findall(r"::test_costly\[(.)\]", output) == list(selected)


def test_a_case_that_does_not_exist_is_rejected(project: Path) -> None:
    (project / "test_cases.py").write_text(CASES.format("renamed"))
    done = collect(project, "test_cases.py")
    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert "test_costly[renamed]" in done.stderr


def test_a_usage_error_is_plain_text_with_the_variables_of_github() -> None:
    test = "tests/unit/cli/test_commands.py::test_misspelled_option_is_not_taken_as_a_value"
    variables = os.environ | {"CI": "true", "GITHUB_ACTIONS": "true", "FORCE_COLOR": "1"}
    done = subprocess.run([sys.executable, "-m", "pytest", test], cwd=ROOT, env=variables, capture_output=True)
    assert done.returncode == 0, done.stdout.decode()


def test_collecting_the_console_tests_needs_no_program_and_installs_nothing(tmp_path: Path) -> None:
    plugins = ("-p", "asyncio", "-p", "timeout")
    done = collect(ROOT, *plugins, "tests/console/test_sources.py", PATH=str(tmp_path), OARLOCK_CACHE=str(tmp_path))
    assert done.returncode == 0, done.stdout + done.stderr
    assert list(tmp_path.iterdir()) == []
