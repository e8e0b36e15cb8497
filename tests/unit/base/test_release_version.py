"""Tests the parsing and the order of release versions."""

from __future__ import annotations

import pytest

from oarlock.base.release_version import parse_release_version
from oarlock.version import __version__


@pytest.mark.parametrize("text", ["0.6.1", "0.6.1-rc.2", "0.6.1rc2", "0.6.1.dev3", "0.6.1+build.7", "0.6.1-rc.2+7"])
def test_suffix_does_not_change_the_release_numbers(text: str) -> None:
    assert parse_release_version(text).numbers == (0, 6, 1)


@pytest.mark.parametrize("text", ["", "latest", "0..1", "0.x.1", "61371e0d", "0.6.²"])
def test_invalid_version_has_no_numbers(text: str) -> None:
    assert parse_release_version(text).numbers == ()


def test_versions_sort_by_age() -> None:
    versions = ["latest", "0.6.0", "0.6.1-beta.3", "0.6.1-rc.2", "0.6.1rc3", "0.6.1-rc.10", "0.6.1", "0.6.2", "0.10.0"]
    newest_first = versions[::-1]
    assert sorted(newest_first, key=parse_release_version) == versions


def test_current_version_is_valid() -> None:
    assert len(parse_release_version(__version__).numbers) == 3
