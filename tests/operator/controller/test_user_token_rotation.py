"""A planned rotation of a RaftUser's token leaves no moment in which a mounted token is rejected."""

import pytest
from tests.operator.controller.support import AuthSim
from tests.operator.fake.cluster import Crash

from oarlock.base.token_names import caller_of
from oarlock_operator import names
from oarlock_operator.planner.user_token_rotation import OVERLAP

USER = (names.USER_KIND, "web")


class RotatingSim(AuthSim):
    def request_rotation(self, value: str) -> None:
        self.objects[USER]["metadata"]["annotations"] = {names.ROTATE_ANNOTATION: value}
        self.touch(self.objects[USER])

    def token(self) -> str:
        return self.secret("web")["token"]

    def accepts(self, *tokens: str) -> list[bool]:
        return [self.auth_state.authenticate(token) is not None for token in tokens]


@pytest.fixture
async def sim() -> RotatingSim:
    made = RotatingSim(1)
    made.add_user("web", read=["a/"])
    await made.run(20)
    return made


@pytest.mark.parametrize("crash_after", [None, 1, 2])
async def test_old_and_new_token_overlap(sim: RotatingSim, crash_after: int | None) -> None:
    def check(what: str) -> None:
        assert sim.lets_in("web"), what

    sim.watch.append(check)
    for request in ("1", "2"):
        old = sim.token()
        sim.request_rotation(request)
        if crash_after:
            sim.fail_after = crash_after
            with pytest.raises(Crash):
                await sim.run(3)
        await sim.run(3)
        assert sim.objects[USER]["status"]["rotateToken"] == request
        new = sim.token()
        assert new != old
        sim.now += OVERLAP.total_seconds() - 20
        await sim.run(3)
        assert sim.accepts(old, new) == [True, True]
        sim.now += 20
        await sim.run(3)
        assert (sim.accepts(old, new), sim.token()) == ([False, True], new)
        assert sim.ready("web")[:2] == ("True", "TokenIssued")


async def test_second_request_waits_for_the_overlap(sim: RotatingSim) -> None:
    first = sim.token()
    sim.request_rotation("1")
    await sim.run(3)
    second = sim.token()
    sim.request_rotation("2")
    await sim.run(3)
    assert (sim.token(), sim.accepts(first)) == (second, [True])
    sim.now += OVERLAP.total_seconds()
    await sim.run(4)
    assert sim.accepts(first, second, sim.token()) == [False, True, True]
    assert sim.token() != second


@pytest.mark.parametrize("deleted", [("Secret", "web"), USER])
async def test_deletion_revokes_both_tokens_immediately(sim: RotatingSim, deleted: tuple[str, str]) -> None:
    old = sim.token()
    sim.request_rotation("1")
    await sim.run(3)
    new = sim.token()
    sim.delete(deleted)
    await sim.run(4)
    assert sim.accepts(old, new) == [False, False]
    assert len(sim.auth_state.tokens) == (1 if deleted == USER else 2), "a new Secret must not be rotated again"


async def test_deleted_secret_is_revoked_although_it_cannot_be_replaced(sim: RotatingSim) -> None:
    old = sim.token()
    sim.refuses["create", "Secret", "web"] = 403
    sim.delete(("Secret", "web"))
    await sim.run(4)
    assert ("Secret", "web") not in sim.objects
    assert sim.accepts(old) == [False]


async def test_both_tokens_lose_a_permission(sim: RotatingSim) -> None:
    old = sim.token()
    sim.request_rotation("1")
    await sim.run(3)
    sim.edit_user("web", read=["b/"])
    await sim.run(4)
    assert [sim.auth_state.authenticate(token).read for token in (old, sim.token())] == [["b/"], ["b/"]]


async def test_invalid_end_of_the_overlap_revokes_the_old_token(sim: RotatingSim) -> None:
    old = sim.token()
    sim.request_rotation("1")
    await sim.run(3)
    sim.objects["Secret", "web"]["metadata"]["annotations"][names.OVERLAP_ANNOTATION] = "later"
    await sim.run(3)
    assert sim.accepts(old, sim.token()) == [False, True]


def test_both_names_are_one_caller() -> None:
    """A retry may use either token, and must not be applied twice."""
    assert {caller_of(name) for name in names.user_tokens("prod", "web-2")} == {"raftuser.prod.web-2"}
