"""Writes the secrets of `oarlock cluster certificates` and `oarlock cluster credentials`, readable only by the user."""

import os
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from oarlock.base import system
from oarlock.cli.output import CommandError
from oarlock.tls import TlsError


@contextmanager
def reporting_file_errors(directory: Path) -> Iterator[None]:
    try:
        yield
    except TlsError as error:
        raise CommandError(str(error), reason="file_error") from None
    except OSError as error:
        path = error.filename2 or error.filename or directory
        raise CommandError(f"{path} cannot be written: {error.strerror}", reason="file_error") from None


def create_file(path: Path, content: bytes) -> None:
    """Writes a new file durably. Raises OSError, also if the file exists."""
    with open(path, "xb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
        file.write(content)
        file.flush()
        system.sync(file.fileno())


def replace_files(directory: Path, contents: Mapping[str, bytes], commit: Callable[[], object] = lambda: None) -> None:
    """Makes the directory private, and replaces each file atomically. Raises OSError.

    `commit` runs once the contents are on the disk. If it raises an exception, the old files stay.
    """
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    directory.chmod(0o700)
    with tempfile.TemporaryDirectory(prefix=".new-", dir=directory) as staging:
        for name, content in contents.items():
            create_file(Path(staging, name), content)
        commit()
        for name in contents:
            Path(staging, name).replace(directory / name)
