"""Checks that the core's configuration and its wire model list the same members, in the same order."""

import pytest

from oarlock.raft.types import Configuration, Member
from oarlock.wire.admin_models import ConfigurationModel, MemberModel

NEW, OLD = "http://new:1", "http://old:1"


def node_ids(names: str) -> tuple[str, ...]:
    return tuple(f"{name}-0123456789abcdef" for name in names)


def groups(member_type: type, voters: str, learners: str, outgoing: str) -> dict[str, tuple]:
    return {
        field: tuple(member_type(id=node_id, peer_url=url, client_url=url) for node_id in node_ids(names))
        for field, names, url in (("voters", voters, NEW), ("learners", learners, NEW), ("outgoing", outgoing, OLD))
    }


def core(*names: str) -> Configuration:
    return Configuration(**groups(Member, *names))


def wire(*names: str) -> ConfigurationModel:
    return ConfigurationModel(id="1.1", committed=True, **groups(MemberModel, *names))


@pytest.mark.parametrize("build", [core, wire])
@pytest.mark.parametrize(
    ("names", "voters", "members"),
    [(("", "", ""), "", ""), (("ba", "c", ""), "ba", "bac"), (("da", "ec", "abc"), "dabc", "daecb")],
    ids=["empty", "simple", "joint"],
)
def test_members_are_listed_once_and_in_order(build, names: tuple[str, ...], voters: str, members: str) -> None:
    configuration = build(*names)
    assert configuration.voter_ids == tuple(m.id for m in configuration.all_voters) == node_ids(voters)
    assert configuration.member_ids == tuple(m.id for m in configuration.members) == node_ids(members)


@pytest.mark.parametrize("build", [core, wire])
def test_only_the_records_have_the_previous_url_of_a_moved_voter(build) -> None:
    joint = build("ab", "", "a")
    assert {m.peer_url for m in joint.members + joint.all_voters} == {NEW}
    assert [m.peer_url for m in joint.member_records] == [NEW, NEW, OLD]


def test_removed_and_demoted_voters_are_leaving() -> None:
    assert tuple(m.id for m in wire("da", "ec", "abc").leaving_voters) == node_ids("bc")
