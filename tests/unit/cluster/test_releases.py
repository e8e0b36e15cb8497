"""Tests the order of releases, and the rule for rolling upgrades."""

import pytest

from oarlock.cluster.releases import PREVIOUS_RELEASE, is_before_previous_release, parse_release
from oarlock.version import __version__


@pytest.mark.parametrize("release", ["0.1.0", "0.6.0", "0.6.12", "0.6.1-rc.2"])
def test_older_release_needs_a_stop(release):
    assert is_before_previous_release(release)


@pytest.mark.parametrize("release", ["0.7.0", "0.7.3", "0.7.0rc1", "0.7.0+build.7", "0.10.0", "1.0.0", __version__])
def test_previous_release_and_later_ones_can_roll(release):
    assert not is_before_previous_release(release)


@pytest.mark.parametrize("text", ["", "latest", "0..1", "61371e0d"])
def test_unknown_release_is_not_called_old(text):
    assert not is_before_previous_release(text)


def test_releases_sort_by_age():
    releases = ["latest", "0.6.0", "0.6.1-beta.3", "0.6.1-rc.2", "0.6.1rc3", "0.6.1-rc.10", "0.6.1", "0.6.2", "0.10.0"]
    newest_first = releases[::-1]
    assert sorted(newest_first, key=parse_release) == releases


def test_previous_release_precedes_this_one():
    this, previous = parse_release(__version__), parse_release(PREVIOUS_RELEASE)
    assert (this.major, this.minor - 1) == (previous.major, previous.minor)
