"""Runs pytest with the real tests/conftest.py on a small project, to check which tests each level selects."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
MARKERS = {"unit": ("plain", "slow"), "chaos": ("long", "long"), "etcd": ("long",)}

pytestmark = pytest.mark.slow


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths = tests/unit\nmarkers =\n plain\n slow\n long\n")
    for tier, markers in MARKERS.items():
        tests = [f"@pytest.mark.{marker}\ndef test_{tier}{number}(): pass" for number, marker in enumerate(markers)]
        (tmp_path / "tests" / tier).mkdir(parents=True)
        (tmp_path / "tests" / tier / f"test_{tier}.py").write_text("\n".join(["import pytest", *tests]))
    shutil.copy(ROOT / "tests/conftest.py", tmp_path / "tests")
    return tmp_path


def collect(directory: Path, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    variables |= {"OARLOCK_ROTATION": "3", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-q", "--collect-only", "-o", f"pythonpath='{ROOT}'", *arguments]
    return subprocess.run(command, cwd=directory, env=os.environ | variables, capture_output=True, text=True)


@pytest.mark.parametrize(
    ("arguments", "selected"),
    [
        ("", "unit0"),
        ("tests", "chaos1 unit0 unit1"),
        ("tests --level=quick", "unit0"),
        ("tests --level=long", "chaos0 chaos1 etcd0 unit0 unit1"),
        ("tests/etcd/test_etcd.py::test_etcd0", "etcd0"),
    ],
)
def test_the_level_selects_tests_by_their_markers(project: Path, arguments: str, selected: str) -> None:
    lines = collect(project, *arguments.split()).stdout.splitlines()
    assert [line.partition("::test_")[2] for line in lines if "::" in line] == selected.split()


@pytest.mark.parametrize(("sample", "count"), [("0", 8), ("1", 2)])
def test_sampled_cases_are_omitted_only_on_request(project: Path, sample: str, count: int) -> None:
    source = "import pytest\n@pytest.mark.sampled\n@pytest.mark.parametrize('n', range(8))\ndef test_costly(n): pass"
    (project / "tests/unit/test_sample.py").write_text(source)
    output = collect(project, "tests/unit", OARLOCK_SAMPLE=sample).stdout
    assert (output.count("::test_costly["), output.count("::test_unit")) == (count, 2)


def test_a_long_test_that_nothing_would_run_is_rejected(project: Path) -> None:
    shutil.move(project / "tests/etcd/test_etcd.py", project / "tests/unit")
    done = collect(project)
    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert "test_etcd0 would never run" in done.stderr


def test_collecting_the_console_tests_needs_no_program_and_installs_nothing(tmp_path: Path) -> None:
    plugins = ("-p", "asyncio", "-p", "timeout")
    done = collect(ROOT, *plugins, "tests/console/test_sources.py", PATH=str(tmp_path), OARLOCK_CACHE=str(tmp_path))
    assert done.returncode == 0, done.stdout + done.stderr
    assert list(tmp_path.iterdir()) == []
