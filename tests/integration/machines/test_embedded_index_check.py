"""Restarts an embedded member with a refactored index function and a large table."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from tests.support.process_cluster import free_ports

from oarlock import Error, Index, Machine, Member, Table, command, query

ROWS = 30_000


def users(function: Callable[[str], str]) -> Any:
    class Users(Machine):
        users: Table[int, str]
        by_name = Index("users", function, unique=True)

        @command
        def add(self, first: int, count: int) -> None:
            self.users.update({key: f"user{key}" for key in range(first, first + count)})

        @query
        def indexed(self) -> int:
            return len(self.by_name)

    return Users


def test_the_member_serves_during_the_check_and_calls_that_need_the_index_wait(tmp_path: Path) -> None:
    settings = {
        "name": "a",
        "data_dir": tmp_path,
        "url": f"http://127.0.0.1:{free_ports(1)[0]}/raft",
        "token": "t" * 16,
    }
    old, new = users(lambda name: name), users(lambda name: name.strip())
    member = Member(old, bootstrap=True, timeout=60, **settings).in_thread()
    member.start()
    try:
        member.do(old.add, 0, ROWS)
    finally:
        member.stop()
    member = Member(new, timeout=60, **settings).in_thread()
    member.start()
    try:
        with member.read(stale=True) as state:
            assert len(state.users) == ROWS
            with pytest.raises(Error, match="checking the whole index"):
                len(state.by_name)
        assert member.query(new.indexed) == ROWS
        member.do(new.add, ROWS, 1)
        assert member.query(new.indexed) == ROWS + 1
    finally:
        member.stop()
