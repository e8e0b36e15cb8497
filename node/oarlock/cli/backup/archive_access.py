"""Opens an archive for a command, and converts its errors to CommandError.

The modules that replay an archive are imported on demand, because that takes a third of a second.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from oarlock.archive.encryption import parse_identities
from oarlock.archive.errors import ArchiveError
from oarlock.archive.reading.targets import Target
from oarlock.base import system
from oarlock.base.text import decode_text
from oarlock.base.times import parse_time, unix_ms
from oarlock.cli.backup.download_target import exit_on_signals
from oarlock.cli.output import USAGE, CommandError, print_note
from oarlock.cli.progress import progress_notes
from oarlock.object_store.interface import BackupStore, StoreError
from oarlock.object_store.urls import open_url

if TYPE_CHECKING:
    from oarlock.archive.reading.reader import Reader

MAX_IDENTITY_BYTES = 1 << 20

ArchiveArgument = Annotated[
    str,
    typer.Argument(
        envvar="OARLOCK_ARCHIVE",
        help="Directory of the archive, s3://BUCKET/PREFIX or azure://ACCOUNT/CONTAINER/PREFIX.",
        show_default=False,
    ),
]
LatestOption = Annotated[bool, typer.Option("--latest", help="Restore the latest archived point.")]
TimeOption = Annotated[
    str | None,
    typer.Option("--time", help="Time to restore, such as '10m ago' or 2027-01-31T15:05:00+01:00.", show_default=False),
]
RevisionOption = Annotated[
    int | None, typer.Option("--revision", help="Revision to restore.", min=0, show_default=False)
]
TimelineOption = Annotated[
    str | None,
    typer.Option("--timeline", help="Timeline to use, as `oarlock archive list` shows it.", show_default=False),
]
IdentityOption = Annotated[
    Path | None,
    typer.Option(
        "--identity",
        envvar="OARLOCK_ARCHIVE_IDENTITY",
        help="File with the age private keys for an encrypted archive.",
        show_default=False,
    ),
]


def open_store(url: str) -> BackupStore:
    try:
        return open_url(url, os.environ)
    except StoreError as error:
        raise CommandError(str(error), USAGE) from None


@contextmanager
def reading(url: str, identity: Path | None) -> Iterator[Reader]:
    from oarlock.archive.reading.reader import Reporter, open_archive
    from oarlock.machine.errors import StateOutOfSpace, WrongState

    system.return_freed_memory()  # Otherwise, each thread's heap would keep the chunks that it has read.
    reporter = Reporter(progress_notes, print_note)
    try:
        with exit_on_signals(), open_archive(open_store(url), _read_identities(identity), reporter) as reader:
            yield reader
    except (ArchiveError, WrongState) as error:
        raise CommandError(str(error), reason="not_restorable") from None
    except StoreError as error:
        raise CommandError(str(error), reason="storage_failed") from None
    except BrokenPipeError:
        raise
    except (StateOutOfSpace, OSError) as error:
        text = f"a file cannot be written: {error}. A replay needs twice the size of the data in TMPDIR"
        raise CommandError(text, reason="file_error") from None


def parse_target(*, latest: bool, time: str | None, revision: int | None) -> Target:
    if [latest, time is not None, revision is not None].count(True) != 1:
        raise CommandError("give exactly one of --latest, --time and --revision", USAGE)
    return Target(None if time is None else parse_option_time(time, "--time"), revision)


def parse_option_time(text: str, option: str) -> int:
    """Returns Unix milliseconds."""
    try:
        return unix_ms(parse_time(text, datetime.now(UTC)))
    except ValueError as error:
        raise CommandError(f"{option}: {error}", USAGE) from None


def _read_identities(path: Path | None) -> list[Any]:
    if path is None:
        return []
    if "AGE-SECRET-KEY-" in str(path).upper():
        raise CommandError("--identity takes the path of a file, not the key itself", USAGE)
    subject = f"the identity file {path}"
    try:
        with path.open("rb") as file:
            return parse_identities(decode_text(file.read(MAX_IDENTITY_BYTES), subject), subject)
    except OSError as error:
        raise CommandError(f"{subject} cannot be read: {error.strerror}", reason="file_error") from None
    except ValueError as error:
        raise ArchiveError(str(error)) from None
