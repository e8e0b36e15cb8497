"""Tests when the leader activates a new version of a custom state machine's class (rule 34, mixed versions)."""

import pytest

from oarlock.runtime.custom.class_versions import version_to_activate
from oarlock.runtime.replica.cluster_version import MemberVersions

OLD, NEW, HELD = MemberVersions(6, 1), MemberVersions(6, 2), MemberVersions(6, 2, holds_class=True)
ABSENT = MemberVersions()


@pytest.mark.parametrize(("other", "expected"), [(NEW, 2), (OLD, 0), (ABSENT, 0), (MemberVersions(6, 3), 2)])
def test_a_class_version_is_activated_once_every_member_runs_it(other, expected):
    assert version_to_activate(1, 2, [NEW, NEW, other]) == expected


def test_a_leader_activates_only_its_own_version():
    assert version_to_activate(1, 3, [MemberVersions(6, 3), NEW, NEW]) == 0
    assert version_to_activate(2, 2, [NEW, NEW, NEW]) == 0


@pytest.mark.parametrize("members", [[HELD, NEW, NEW], [NEW, NEW, HELD]])
def test_any_member_can_hold_the_class_version(members):
    assert version_to_activate(1, 2, members) == 0


def test_a_new_cluster_ignores_a_held_class_version():
    assert version_to_activate(0, 2, [HELD, HELD, HELD]) == 2
