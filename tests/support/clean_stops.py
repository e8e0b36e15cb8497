"""Detects the clean stop of a member, and imitates the clean stop of an earlier release."""

from pathlib import Path

from oarlock.storage.checkpoint_record import COPIES, read_checkpoint
from oarlock.storage.directory import DataDirectory
from oarlock.storage.filesystem import RealFiles, replace_file


def has_stopped_cleanly(data_dir: Path) -> bool:
    record = read_checkpoint(data_dir / "state", RealFiles())
    return record is not None and record.is_final


def mark_clean_stop(directory: DataDirectory) -> None:
    """Leaves the directory as releases up to 0.3.0 do: with a clean-stop marker, and without a checkpoint record."""
    for name in COPIES:
        if directory.files.exists(directory.state / name):
            directory.files.unlink(directory.state / name)
    replace_file(directory.files, directory.path / "clean-stop", b"")
