"""Tests how `oarlock dev` reports the failures in the members' logs."""

import json
from pathlib import Path

import pytest
from tests.support.process_cluster import free_ports

import oarlock
from oarlock.cli.dev import log_reports
from oarlock.cli.dev.log_reports import LogTail, RecentReports, Report, report_of, user_traceback
from oarlock.cli.dev.members import Members
from oarlock.cli.dev.monitor import REPORTS_PER_POLL, Monitor

TRACEBACK = f"""\
Traceback (most recent call last):
  File "{oarlock.__file__}", line 1, in run
    return function()
           ^^^^^^^^^^
  File "/project/bank.py", line 7, in pay
    return 1 / 0
           ~~^~~
ZeroDivisionError: division by zero"""
USER_LINES = ('  File "/project/bank.py", line 7, in pay', "    return 1 / 0", "ZeroDivisionError: division by zero")


@pytest.mark.parametrize(
    ("event", "expected"),
    [
        (
            {"event": "timer_failed", "command": "pay", "exception": TRACEBACK},
            ("the timer for pay failed", "", USER_LINES),
        ),
        ({"event": "command_timeout", "command": "pay", "seconds": 5}, ("the command pay timed out", "seconds: 5", ())),
        (
            {"event": "states_differ", "differing_at": {"m2": 9}},
            ("the members' states differ", "differing_at: {'m2': 9}", ()),
        ),
    ],
)
def test_a_report_has_the_event_fields_and_the_users_frames(event: dict[str, object], expected: object) -> None:
    report = report_of({**event, "level": "error", "member": "m1"})
    assert report is not None
    assert report[1:] == expected


def test_a_long_traceback_keeps_its_beginning_and_its_end() -> None:
    lines = user_traceback([*map(str, range(100)), "x" * 10_000])
    assert (len(lines), lines[0], lines[-2]) == (log_reports.TRACEBACK_LINES + 1, "0", "99")
    assert lines[-1] == "x" * log_reports.LINE_CHARACTERS + "..."


def test_only_new_and_complete_events_are_read(tmp_path: Path) -> None:
    file = tmp_path / "log"
    file.write_text('{"event": "old"}\n')
    tail = LogTail(file)
    with file.open("ab", buffering=0) as log:
        log.write(b'printed by a command\n42\n{"event": "first"}\n{"event": ')
        assert tail.read() == [{"event": "first"}]
        log.write(b'"second"}\n' + b"x" * (log_reports.READ_BYTES + 1) + b'\n{"event": "third"}\n')
        assert [*tail.read(), *tail.read(), *tail.read()] == [{"event": "second"}, {"event": "third"}]


def test_a_failure_is_a_duplicate_only_if_another_member_has_just_logged_it() -> None:
    recent, report = RecentReports(), Report("command_failed", "failed", "", ())
    assert not recent.is_duplicate(report, "m1", 0.0)
    assert recent.is_duplicate(report, "m2", 0.0)
    assert not recent.is_duplicate(report, "m1", 0.0)
    assert not recent.is_duplicate(report, "m2", log_reports.DUPLICATE_SECONDS)
    for number in range(log_reports.REMEMBERED):
        recent.is_duplicate(report._replace(fields=str(number)), "m1", log_reports.DUPLICATE_SECONDS)
    assert not recent.is_duplicate(report, "m1", log_reports.DUPLICATE_SECONDS)


def test_many_failures_are_summarized(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    members = Members(tmp_path, 1, free_ports(1)[0], None, None, temporary=True)
    members.restarts_paused = True
    monitor = Monitor(members)
    events = [{"event": "timer_failed", "command": "\x1b[2J", "key": n, "exception": TRACEBACK} for n in range(100)]
    members.processes[0].log_file.write_text("".join(f"{json.dumps(event)}\n" for event in events))
    monitor.poll()
    output = capsys.readouterr().out
    assert (output.count("the timer for \\x1b[2J failed"), output.count("bank.py")) == (REPORTS_PER_POLL, 1)
    assert f"further failures: {100 - REPORTS_PER_POLL};" in output
