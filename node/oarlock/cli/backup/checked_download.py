"""Writes a downloaded backup to its destination, and runs the checks of a restore on it.

* A file is checked in place, before it replaces an earlier file. A stream is checked through a temporary copy.
* A failure of the temporary copy never interrupts the download. It only leaves the backup unchecked.
"""

import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO, BinaryIO

from oarlock.cli.backup.backup_file import LARGE_BYTES
from oarlock.cli.backup.download_target import exit_on_signals, open_target
from oarlock.cli.backup_check import check_backup
from oarlock.cli.output import CommandError, print_note
from oarlock.cluster.remedies import NO_INTACT_MEMBER


class CheckedDownload:
    """A backup that is being written. `why_unchecked` is final once the block of `checked_download` has ended."""

    def __init__(self, out: BinaryIO, scratch: Path | None) -> None:
        self.why_unchecked: str | None = None
        self._out = out
        self._copy: IO[bytes] | None = None
        if not isinstance(out.name, str):
            with self._copying():
                self._copy = tempfile.NamedTemporaryFile(prefix="oarlock-", dir=scratch)  # noqa: SIM115

    def write(self, chunk: bytes) -> None:
        self._out.write(chunk)
        if self._copy is not None:
            with self._copying():
                self._copy.write(chunk)
                self._copy.flush()

    def check(self) -> None:
        """Raises CommandError if a restore would reject the backup."""
        self._out.flush()
        if not isinstance(name := (self._copy or self._out).name, str):
            return
        if Path(name).stat().st_size > LARGE_BYTES:
            print_note("verifying the backup")
        verdict = check_backup(Path(name))
        if verdict.kind == "damaged":
            outcome = "Nothing was saved" if isinstance(self._out.name, str) else "Discard the output"
            text = (
                f"the member sent a snapshot that cannot be restored: {verdict.why}. {outcome}. Save a backup"
                f" from a different member, and replace the damaged member. If no member is intact, {NO_INTACT_MEMBER}"
            )
            raise CommandError(text, reason="bad_backup")
        if verdict.kind != "intact":
            self.why_unchecked = verdict.why

    def close(self) -> None:
        """Deletes the temporary copy."""
        if self._copy is not None:
            with contextlib.suppress(OSError):
                self._copy.close()
            self._copy = None

    @contextlib.contextmanager
    def _copying(self) -> Iterator[None]:
        try:
            yield
        except OSError as e:
            self.close()
            reason = f"its temporary copy cannot be written ({e.strerror}); choose another directory with --scratch-dir"
            self.why_unchecked = reason


@contextlib.contextmanager
def checked_download(name: str, scratch: Path | None) -> Iterator[CheckedDownload]:
    """Works like `open_target`, but also raises CommandError if a restore would reject the written backup."""
    with exit_on_signals(), open_target(name) as out, contextlib.closing(CheckedDownload(out, scratch)) as download:
        yield download
        download.check()
