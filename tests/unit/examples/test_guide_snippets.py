"""Runs the classes and tests that the README and the state machine guides show."""

import sys
import types
from typing import Any

import pytest
from tests.support.manual import Edition, code_blocks

from oarlock import Rejected, command
from oarlock.testing import LocalMember


def run_snippet(edition: Edition, page: str, marker: str, scope: dict[str, Any]) -> None:
    """Executes the only Python block of the page that contains `marker`."""
    (block,) = [block for block in code_blocks(edition.page(f"machines/{page}"), "python") if marker in block]
    exec(block, scope)


@pytest.fixture
def scope(edition: Edition, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Returns the namespace of the quick start's module `seats`."""
    module = types.ModuleType("seats")
    monkeypatch.setitem(sys.modules, "seats", module)
    run_snippet(edition, "write.md", "class Seats", vars(module))
    return vars(module)


def test_class_in_the_readme_sells_each_seat_once(edition: Edition, monkeypatch: pytest.MonkeyPatch) -> None:
    module = types.ModuleType("tickets")
    monkeypatch.setitem(sys.modules, "tickets", module)
    run_snippet(edition, "../../README.md", "class Tickets", vars(module))
    tickets = module.Tickets
    with LocalMember(tickets) as member:
        member.do(tickets.buy, "a1", "ann")
        with pytest.raises(Rejected, match="seat a1 is sold"):
            member.do(tickets.buy, "a1", "bob")
        with member.read() as state:
            assert dict(state.owners.items()) == {"a1": "ann"}


def test_quick_start_passes_the_test_in_the_guide(edition: Edition, scope: dict[str, Any]) -> None:
    run_snippet(edition, "write.md", "def test_", scope)
    scope["test_a_hold_expires"]()


def test_upgrade_passes_the_test_in_the_guide(edition: Edition, scope: dict[str, Any]) -> None:
    scope.update(OldSeats=scope["Seats"], LocalMember=LocalMember)
    run_snippet(edition, "upgrade.md", "class Seats", scope)
    run_snippet(edition, "upgrade.md", "def test_the_migration", scope)
    run_snippet(edition, "upgrade.md", "def test_the_release", scope)
    scope["test_the_release_can_be_rolled_back"]()
    scope["test_the_migration_counts_existing_holds"]()


def test_periodic_command_expires_sessions(edition: Edition, scope: dict[str, Any]) -> None:
    run_snippet(edition, "write.md", "class Sessions", scope)

    class Sessions(scope["Sessions"]):
        @command
        def touch(self) -> int:
            self.last_seen[str(self.context.index)] = self.context.time
            return len(self.last_seen)

    with LocalMember(Sessions) as member:
        assert [member.do(Sessions.touch) for _ in range(2)] == [1, 2]
        member.advance(3661)
        assert member.do(Sessions.touch) == 1


def test_indexes_find_users(edition: Edition, scope: dict[str, Any]) -> None:
    run_snippet(edition, "write.md", "class Users", scope)

    class Users(scope["Users"]):
        @command
        def add(self, email: str, score: int) -> None:
            self.users[self.context.index] = scope["User"](email, "red", score)

    with LocalMember(Users) as member:
        member.do(Users.add, "Ann", 1)
        member.do(Users.add, "Bob", 2)
        with pytest.raises(Rejected, match="unique"):
            member.do(Users.add, "ann", 3)
        assert member.query(Users.find, "ANN").score == 1
        assert [user.email for user in member.query(Users.top_ten, "red")] == ["Bob", "Ann"]
        assert [user.email for _, user in member.query(Users.ranking, "red").items] == ["Bob", "Ann"]
