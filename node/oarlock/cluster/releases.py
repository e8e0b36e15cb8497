"""Compares releases of Oarlock, such as 0.7.1, and states the upgrade rule (safety rule 34, mixed versions).

A rolling upgrade works only from the previous release. Cluster versions are in `oarlock.cluster.versions`.
"""

from typing import Final

from packaging.version import InvalidVersion, Version

from oarlock.version import __version__

PREVIOUS_RELEASE: Final = "0.7"
"""The oldest release whose members can form a cluster with members of this release."""

UNKNOWN_RELEASE: Final = Version("0")
"""Sorts before every release."""


def parse_release(text: str) -> Version:
    """Returns UNKNOWN_RELEASE if `text` is not a version, as is the case for a member that has not responded yet."""
    try:
        return Version(text)
    except InvalidVersion:
        return UNKNOWN_RELEASE


def is_previous_release(text: str) -> bool:
    return parse_release(text).release[:2] == Version(PREVIOUS_RELEASE).release


def is_before_previous_release(text: str) -> bool:
    """Returns True if `text` names a release from which no rolling upgrade leads to this one."""
    release = parse_release(text)
    return release != UNKNOWN_RELEASE and release.release < Version(PREVIOUS_RELEASE).release


def explain_skipped_release(member: str, release: str) -> str:
    """Returns why a member of this release refuses `member`, which runs the older `release`, and the remedy."""
    return (
        f"Oarlock {__version__} cannot form a cluster with {member}, which runs Oarlock {parse_release(release)}. A"
        f" rolling upgrade works only from release {PREVIOUS_RELEASE}. Either upgrade every member to that release"
        f" first, or take a backup, stop all members, and then start them with Oarlock {__version__}. If you have done"
        f" that already, start {member} with Oarlock {__version__} too"
    )
