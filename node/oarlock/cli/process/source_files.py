"""Decides which source files belong to the user's project, and detects changes to them."""

import functools
import hashlib
import sysconfig
from collections.abc import Iterable, Mapping
from pathlib import Path

MISSING = ""
OARLOCK_PACKAGE = Path(__file__).parents[2]

Fingerprints = Mapping[str, str]
"""Maps each watched path to its fingerprint."""


def fingerprint(path: str) -> str:
    """Returns a string that changes whenever the file is saved, created or deleted.

    The string depends on the content, because two versions of a file can have the same size and modification time. It
    also depends on the modification time, so that saving an unchanged file triggers a reload. That is useful, for
    example, after the user has installed a missing package.
    """
    file = Path(path)
    try:
        if not file.is_file():
            return "directory" if file.is_dir() else MISSING
        return f"{file.stat().st_mtime_ns} {hashlib.sha256(file.read_bytes()).hexdigest()}"
    except OSError:
        return MISSING


def fingerprints(paths: Iterable[str]) -> dict[str, str]:
    return {path: fingerprint(path) for path in paths}


def changed_paths(known: Fingerprints) -> list[str]:
    return [path for path, before in known.items() if fingerprint(path) != before]


def is_oarlock_file(path: Path) -> bool:
    return path.is_relative_to(OARLOCK_PACKAGE)


def is_project_path(path: Path) -> bool:
    """Returns False for Oarlock, the standard library and installed packages, and True for all other paths."""
    if is_oarlock_file(path) or {"site-packages", "dist-packages"} & set(path.parts):
        return False
    return not any(path.is_relative_to(library) for library in _standard_library())


@functools.cache
def _standard_library() -> list[str]:
    return [sysconfig.get_path(name) for name in ("stdlib", "platstdlib")]
