"""Parses the versions of Oarlock's releases, such as 0.6.1. Cluster versions are in `oarlock.cluster.versions`."""

from __future__ import annotations

import re
from typing import NamedTuple

_VERSION = re.compile(r"(\d+(?:\.\d+)*)(-[\w.-]+|\.?(?:a|b|rc|dev)\d+)?(?:\+[\w.-]+)?", re.ASCII)


class ReleaseVersion(NamedTuple):
    """A version that sorts by age. A prerelease sorts before its release, by its name and then by its numbers."""

    numbers: tuple[int, ...] = ()
    is_final: bool = False
    prerelease_name: str = ""
    prerelease_numbers: tuple[int, ...] = ()


def parse_release_version(text: str) -> ReleaseVersion:
    """Accepts prereleases such as `0.6.1-rc.2` and `0.6.1rc2`, and ignores build metadata after a `+`.

    If `text` is not a version, the result has no numbers, and sorts before every version.
    """
    match = _VERSION.fullmatch(text)
    if match is None:
        return ReleaseVersion()
    release, prerelease = match.groups("")
    return ReleaseVersion(_numbers(release), not prerelease, re.sub(r"[\d.-]", "", prerelease), _numbers(prerelease))


def _numbers(text: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", text)))
