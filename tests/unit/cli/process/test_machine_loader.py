"""`--machine`: every mistake is said in a sentence."""

from pathlib import Path

import pytest

from oarlock.cli.output import CommandError
from oarlock.cli.process.machine_loader import load


@pytest.mark.parametrize(
    ("given", "why"),
    [
        ("bank", "MODULE:CLASS or FILE.py:CLASS"),
        ("nowhere.py:Bank", "the file nowhere.py does not exist"),
        (
            "no_such_module:Bank",
            "the module 'no_such_module' was not found; to load a file, use the form no_such_module.py:CLASS",
        ),
        ("{home}/good.py:Other", "has no state machine class named 'Other': it defines Good"),
        ("{home}/plain.py:Good", "it defines no subclass of oarlock.Machine"),
        (
            "{home}/broken.py:Good",
            "broken.py cannot be imported: ZeroDivisionError: division by zero (broken.py, line 2)",
        ),
        ("{home}/wanting.py:Good", "No module named 'no_such_package' (wanting.py, line 1)"),
        (
            "{home}/mistyped.py:Good",
            "mistyped.py cannot be imported: SyntaxError: invalid syntax (mistyped.py, line 2)",
        ),
        ("{home}/wrong.py:Wrong", "(wrong.py, line 2)"),
        ("{home}/wrong.py:Wrong", "Wrong.rows: a key cannot be of type list"),
    ],
)
def test_error_explains_why_a_state_machine_cannot_be_loaded(tmp_path: Path, given: str, why: str) -> None:
    (tmp_path / "good.py").write_text("from oarlock import Machine\nclass Good(Machine): ...\n")
    (tmp_path / "plain.py").write_text("class Good: ...\n")
    (tmp_path / "broken.py").write_text("import sys\n1 / 0\n")
    (tmp_path / "mistyped.py").write_text("import sys\nx = = 1\n")
    (tmp_path / "wanting.py").write_text("import no_such_package\n")
    (tmp_path / "wrong.py").write_text("from oarlock import *\nclass Wrong(Machine):\n    rows: Table[list, int]\n")
    with pytest.raises(CommandError) as refused:
        load(given.format(home=tmp_path))
    assert why in str(refused.value)
