"""Locates the credentials directory, which has the files of a RaftUser's Secret. `client/credentials.py` uses it.

There is deliberately no default in the home directory, or a command that is meant for `oarlock dev` could reach a
production cluster.
"""

import os
from pathlib import Path
from typing import Final, NamedTuple

CREDENTIALS_VARIABLE: Final = "OARLOCK_CREDENTIALS"
DEFAULT_DIRECTORY: Final = "/var/run/secrets/oarlock"
HOW_TO_SUPPLY: Final = (
    f"mount the RaftUser's Secret at {DEFAULT_DIRECTORY}, or set {CREDENTIALS_VARIABLE} to a credentials directory"
)


class Directory(NamedTuple):
    """`is_named` is False for the default directory, which may belong to a cluster that the program does not use."""

    path: Path
    is_named: bool

    @property
    def ca_file(self) -> Path:
        return self.path / "ca.crt"


def find_directory(name: str | os.PathLike[str] | None = None) -> Directory | None:
    """Returns the named directory, or else the default directory if that exists. An empty name selects none."""
    if name is None:
        name = os.environ.get(CREDENTIALS_VARIABLE)
    if name is None:
        return Directory(Path(DEFAULT_DIRECTORY), is_named=False) if os.path.isdir(DEFAULT_DIRECTORY) else None
    return Directory(Path(name).absolute(), is_named=True) if os.fspath(name) else None
