"""The file that holds the alarm of a repair. See safety rule 51 (damage never spreads)."""

from contextlib import closing
from pathlib import Path

from oarlock.runtime.state.result_check import add_mark, clear_alarm, raise_alarm
from oarlock.storage.directory import DataDirectory
from oarlock.storage.repair_record import NAME, StateMark


def test_clearing_the_alarm_keeps_a_pending_jump(tmp_path: Path) -> None:
    with closing(DataDirectory.open(tmp_path, "a")) as directory:
        raise_alarm(directory, "it differs", jump_from=7)
        assert clear_alarm(directory)
    with closing(DataDirectory.open(tmp_path, "a")) as directory:
        assert (directory.repair.alarm, directory.repair.jump_from) == ("", 7)


def test_record_does_not_apply_after_a_reset(tmp_path: Path) -> None:
    with closing(DataDirectory.open(tmp_path, "a")) as directory:
        raise_alarm(directory, "it differs", jump_from=7)
        directory.quarantine()
    with closing(DataDirectory.open(tmp_path, "a")) as directory:
        assert (directory.repair.alarm, directory.repair.jump_from) == ("", None)


def test_damaged_record_is_an_alarm_that_can_be_cleared(tmp_path: Path) -> None:
    DataDirectory.open(tmp_path, "a").close()
    (tmp_path / NAME).write_bytes(b"garbage")
    with closing(DataDirectory.open(tmp_path, "a")) as directory:
        assert "damaged" in directory.repair.alarm
        assert clear_alarm(directory)
    assert not (tmp_path / NAME).exists()


def test_repeated_attempts_keep_the_oldest_marks_and_the_newest(tmp_path: Path) -> None:
    with closing(DataDirectory.open(tmp_path, "a")) as directory:
        for index in range(1, 10):
            add_mark(directory, StateMark(index, 1, "hash"))
        assert [mark.index for mark in directory.repair.marks] == [1, 2, 3, 9]
