"""Tests `oarlock machine check`."""

import json
import signal
import subprocess
import sys
import tracemalloc
from pathlib import Path

import pytest
from tests.integration.support import releases_machine as releases
from typer.testing import CliRunner, Result

from oarlock.cli.app import build_app
from oarlock.testing import LocalMember

EMAILS = ("a@x", "max@Example.com", "zoe@example.com")


def save_backup(path: Path, cls=releases.V1, emails=EMAILS, size: int = 0) -> Path:
    with LocalMember(cls) as member:
        for email in emails:
            member.do(cls.add, email, size)
        member._environment.copy_to(path)
    return path


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    return save_backup(tmp_path / "backup")


def arguments(backup: Path, release: str) -> list[str]:
    machine = release if ":" in release else f"{releases.__name__}:{release}"
    return ["machine", "check", str(backup), "--machine", machine, "--scratch-dir", str(backup.parent)]


def check(backup: Path, release: str, *options: str) -> Result:
    result = CliRunner().invoke(build_app("machine"), [*arguments(backup, release), *options], catch_exceptions=False)
    assert set(backup.parent.iterdir()) <= {backup}
    return result


def test_a_good_release_passes_and_the_backup_is_unchanged(backup: Path) -> None:
    content = backup.read_bytes()
    result = check(backup, "V2", "--json")
    report = json.loads(result.stdout)
    assert (result.exit_code, result.stderr.splitlines()[0]) == (0, "migrating")
    assert report.pop("activation_seconds") is not None
    assert report == {
        "passed": True,
        "machine": "Users",
        "backup_version": 1,
        "class_version": 2,
        "problems": [],
        "restricted_tables": [],
        "tables": [
            {"name": "users", "rows_before": 3, "rows_after": 3},
            {"name": "quotas", "rows_before": 3, "rows_after": 3},
            {"name": "domains", "rows_before": 0, "rows_after": 1},
        ],
    }
    assert backup.read_bytes() == content


def test_the_active_class_passes_without_an_activation(backup: Path) -> None:
    report = json.loads(check(backup, "V1", "--json").stdout)
    assert (report["passed"], report["activation_seconds"]) == (True, None)


@pytest.mark.parametrize(
    ("release", "code", "text"),
    [
        ("RAISES", "activation_failed", 'raise KeyError("private")'),
        ("DUPLICATE", "activation_failed", "remove the duplicate"),
        ("STRICT", "unreadable_rows", "2 of the rows of quotas; the first is quotas[1]"),
        ("UNVERSIONED_INDEX", "index_mismatch", "by_email"),
        ("UNVERSIONED_REMOVAL", "incompatible", "increase `version`"),
    ],
)
def test_a_bad_release_fails_with_its_cause(backup: Path, release: str, code: str, text: str) -> None:
    report, result = json.loads(check(backup, release, "--json").stdout), check(backup, release)
    assert (result.exit_code, report["passed"]) == (1, False)
    assert [problem["code"] for problem in report["problems"]] == [code]
    assert text in result.stdout
    assert "\x1b" not in result.stdout


def test_a_release_that_removes_a_field_and_a_table_passes(tmp_path: Path) -> None:
    report = json.loads(check(save_backup(tmp_path / "backup", size=5), "REMOVES", "--json").stdout)
    assert report["problems"] == []
    assert {"name": "quotas", "rows_before": 3, "rows_after": 0} in report["tables"]


def test_a_class_that_is_older_than_the_backup_fails(tmp_path: Path) -> None:
    result = check(save_backup(tmp_path / "backup", releases.V2), "V1")
    assert (result.exit_code, result.stdout.partition(":")[0]) == (1, "incompatible")


def test_the_table_of_a_removed_index_is_named(backup: Path) -> None:
    report = json.loads(check(backup, "NO_INDEX", "--json").stdout)
    assert (report["passed"], report["restricted_tables"]) == (True, ["users"])
    assert "may reject writes to users" in check(backup, "NO_INDEX").stdout


def test_a_check_that_cannot_run_exits_with_2(backup: Path) -> None:
    results = [
        check(backup, "ABSENT", "--json"),
        check(backup, "tests.integration.support.demanding_machine:V1", "--json"),
    ]
    backup.write_bytes(backup.read_bytes().replace(b"zoe@", b"zoo@"))
    results.append(check(backup, "V2", "--json"))
    backup.unlink()
    results.append(check(backup, "V2", "--json"))
    assert {(result.exit_code, result.stdout) for result in results} == {(2, "")}
    assert [json.loads(result.stderr)["code"] for result in results] == [
        "usage",
        "bad_backup",
        "bad_backup",
        "file_error",
    ]


@pytest.mark.slow
def test_a_large_backup_is_not_loaded_into_memory_and_can_be_rewritten(tmp_path: Path) -> None:
    backup = save_backup(tmp_path / "backup", emails=map(str, range(200)), size=100_000)
    assert check(backup, "REWRITES").exit_code == 0  # These changes need many log entries.
    tracemalloc.start()
    try:
        assert check(backup, "V2").exit_code == 0
        assert tracemalloc.get_traced_memory()[1] < backup.stat().st_size / 4
    finally:
        tracemalloc.stop()


@pytest.mark.slow
def test_a_terminated_check_gives_no_verdict_and_deletes_its_copy(backup: Path) -> None:
    command = [sys.executable, "-m", "oarlock.cli", *arguments(backup, f"{releases.__file__}:HANGS")]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stderr.readline() == "migrating\n"
            process.terminate()
            assert (process.communicate(timeout=60)[0], process.returncode) == ("", 128 + signal.SIGTERM)
        finally:
            process.kill()
    assert list(backup.parent.iterdir()) == [backup]


def test_a_passed_check_states_that_it_ran_no_commands(backup: Path) -> None:
    assert "ran no commands, queries or timers" in check(backup, "V1").stdout
