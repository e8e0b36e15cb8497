"""Tests how `oarlock dev` loads a class in a separate process and finds its source files."""

from pathlib import Path

import pytest

from oarlock.cli.dev.inspection import Inspector
from oarlock.cli.process.source_files import changed_paths

CLASS = "from oarlock import Machine\nclass Bank(Machine): ...\n"


def write(project: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)


@pytest.mark.slow
def test_exactly_the_imported_project_files_are_watched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    imports = "import colorsys, importlib, installed, threading\nimportlib.import_module('dynamic')\n"
    thread = "threading.Thread(target=threading.Event().wait).start()\nprint('loading')\n"
    used = {
        "bank.py": f"{imports}{thread}{CLASS}def later():\n    from rules.fees import rate\n    import wave\n",
        "dynamic.py": "",
        "rules/__init__.py": "",
        "rules/fees.py": "from . import limits\nraise SystemExit('this module must not be run')\n",
        "rules/limits.py": "",
    }
    write(tmp_path, {**used, "unused.py": "", "rules/unused.py": "", "site-packages/installed.py": ""})
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site-packages"), prepend=":")
    found = Inspector(f"{tmp_path}/bank.py:Bank").inspect()
    assert (found.error, found.output) == ("", ["loading"])
    assert {path for path in found.files if Path(path).is_file()} == {str(tmp_path / name) for name in used}
    assert not changed_paths(found.files)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bank", "helper", "error"),
    [
        ("def later():\n    import helper\n", "def (\n", "SyntaxError: invalid syntax (helper.py, line 1)"),
        ("import helper\n", "import os\nos._exit(7)\n", "ended the process with code 7"),
    ],
)
def test_a_broken_module_is_reported_and_watched(tmp_path: Path, bank: str, helper: str, error: str) -> None:
    write(tmp_path, {"bank.py": bank + CLASS, "helper.py": helper})
    found = Inspector(f"{tmp_path}/bank.py:Bank").inspect()
    assert error in found.error
    write(tmp_path, {"helper.py": ""})
    assert changed_paths(found.files) == [str(tmp_path / "helper.py")]


@pytest.mark.slow
def test_an_endless_import_is_abandoned_when_its_file_is_fixed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oarlock.cli.dev.inspection.START_SECONDS", float("inf"))
    started = tmp_path / "started"
    endless = f"import time\nopen({str(started)!r}, 'w').close()\ntime.sleep(60)\n"
    write(tmp_path, {"bank.py": "import helper\n" + CLASS, "helper.py": endless})

    def fix() -> None:
        if started.exists():
            write(tmp_path, {"helper.py": ""})

    found = Inspector(f"{tmp_path}/bank.py:Bank").inspect(fix, until_changed=True)
    assert found.loaded is None
    assert changed_paths(found.files) == [str(tmp_path / "helper.py")]
