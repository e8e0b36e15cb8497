"""Provides the cluster token of the embedded members that were given none.

The token is random, and is kept in a file that only the current user can read. That user's processes therefore form a
cluster without any configuration, and every other caller is rejected. Checking the caller's address would not be
enough, because the requests of a reverse proxy come from a loopback address too.
"""

import contextlib
import os
import secrets
import tempfile
from collections.abc import Iterator
from pathlib import Path

from oarlock.base import system
from oarlock.base.event_logging import log
from oarlock.cluster.token import SECRET_BYTES, decode_token
from oarlock.errors import Error


def load_local_token() -> str:
    """Returns the user's token, and creates it if necessary. This function blocks. Raises Error."""
    problems = []
    for path in _paths():
        try:
            if not os.path.lexists(path):
                _create(path)
            token = _read(path)
        except (OSError, ValueError) as error:
            problems.append(f"{path}: {error.strerror if isinstance(error, OSError) else error}")
        else:
            log.info("local_token_used", file=str(path))
            return token
    reason = f"no file can hold this user's cluster token ({'; '.join(problems)}); pass token= or token_file="
    raise Error(reason, code="member_failed")


def _paths() -> Iterator[Path]:
    """The temporary directory serves the users that have no writable home directory, as many services do."""
    if (home := os.path.expanduser("~")).startswith("/"):
        yield Path(home, ".local/state/oarlock/embedded-token")
    with contextlib.suppress(FileNotFoundError):
        yield Path(tempfile.gettempdir(), f"oarlock-embedded-token-{os.geteuid()}")


def _create(path: Path) -> None:
    """Publishes a complete file, and never replaces one, so that members that start together get the same token."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile("w", dir=path.parent) as file:  # The file gets the mode 600.
        file.write(f"{secrets.token_hex(SECRET_BYTES)}\n")
        file.flush()
        system.sync(file.fileno())
        with contextlib.suppress(FileExistsError):
            os.link(file.name, path)


def _read(path: Path) -> str:
    """In a shared directory, a different user may have created a file, a link or a pipe with this name."""
    with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NOFOLLOW | os.O_NONBLOCK)) as file:
        status = os.fstat(file.fileno())
        if status.st_uid != os.geteuid() or status.st_mode & 0o077:
            raise ValueError("other users have access to the file, so delete it")
        return decode_token(file.read())
