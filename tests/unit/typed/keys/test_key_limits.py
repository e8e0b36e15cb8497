"""Tests the size limits of index entries and timer keys, which must stay below LMDB's own limit."""

import pytest

from oarlock import Index, Machine, Rejected, Table, command
from oarlock.testing import LocalMember


class Names(Machine):
    names: Table[str, str]
    by_name = Index("names", lambda name: name)

    @command
    def put(self, key: str, name: str) -> list[str]:
        self.names[key] = name
        return list(self.by_name)

    @command
    def later(self, key: str) -> None:
        self.context.after(1, Names.put, "a", "b", key=key)


def test_an_index_entry_that_is_too_large_rejects_the_command():
    with LocalMember(Names) as member:
        with pytest.raises(Rejected, match="by_name"):
            member.do(Names.put, "k" * 1000, "n" * 1000)
        assert member.do(Names.put, "k" * 970, "n" * 970) == ["k" * 970]


def test_a_timer_key_that_is_too_large_rejects_the_command():
    with LocalMember(Names) as member:
        member.do(Names.later, "k" * 1787)
        with pytest.raises(Rejected, match="1787 bytes"):
            member.do(Names.later, "k" * 1788)
