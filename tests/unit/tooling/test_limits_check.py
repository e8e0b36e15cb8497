"""The check reports a row of the limits page without a test, and a test without a row."""

from pathlib import Path

import pytest
from tools.checks import limits

PAGE = "Text.\n\n| Item | Limit |\n|---|---|\n| Key | 1 |\n\n| Item | Limit |\n|---|---|\n| `owner` | 2 |"
BOTH = '@pytest.mark.limit("Key", "`owner`")\n'
TEST = "async def test_it(): ..."


@pytest.mark.parametrize(
    ("page", "source", "fault"),
    [
        (PAGE, BOTH + TEST, ""),
        (PAGE + "\n| Roles | 3 |", BOTH + TEST, 'no test has the marker pytest.mark.limit("Roles")'),
        (PAGE + "\n| Key | 3 |", BOTH + TEST, 'has 2 rows named "Key"'),
        (PAGE, '@pytest.mark.limit("Roles")\n' + BOTH + TEST, 'a test names the row "Roles"'),
        (PAGE, "@pytest.mark.skip\n" + BOTH + TEST, "no test has the marker"),
        (PAGE, BOTH + "def not_a_test(): ...", "no test has the marker"),
        ("", "", "0 limits"),
    ],
    ids=["complete", "new row", "repeated row", "removed row", "skipped test", "no test", "empty page"],
)
def test_rows_and_tests_must_match(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture, page: str, source: str, fault: str
) -> None:
    (tmp_path / "limits.md").write_text(page)
    (tmp_path / "test_rows.py").write_text(source)
    monkeypatch.setattr(limits, "PAGE", tmp_path / "limits.md")
    monkeypatch.setattr(limits, "TESTS", tmp_path)
    assert limits.main() == bool(fault)
    assert (fault or "2 limits, 0 faults") in capsys.readouterr().out
