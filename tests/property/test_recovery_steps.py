"""The steps of a recovery, against a model of members that can be frozen: two people at once, in any order of their
calls (rule 37). What the members themselves do is in tests/simulation/test_recoveries.py."""

import random
from collections.abc import Callable, Collection
from typing import Any

import pytest
from tests.property.recovery_support import CLUSTER, member, three

from oarlock.quorum_recovery.steps import AdminCall, AdminFailure, AdminReply, RecoverySteps, cancel, freeze, recover
from oarlock.wire.admin_models import (
    FreezeRequest,
    RecoverRequest,
)


def drive(steps: RecoverySteps[Any], serve: Callable[[AdminCall], AdminReply]) -> Any:
    reply: AdminReply = None
    while True:
        try:
            reply = serve(steps.send(reply))
        except StopIteration as end:
            return end.value


def recovering(request_id: str, urls: Collection[str], gone: Collection[str] = ()) -> RecoverySteps[Any]:
    everybody = yield from freeze(request_id, CLUSTER, urls)
    if everybody.decide(gone).can_proceed:
        return (yield from recover(request_id, CLUSTER, everybody))
    return None


def test_two_concurrent_recoveries_create_at_most_one_cluster() -> None:
    """Whatever one of them cannot read for a moment."""
    made = [0, 0, 0]
    for seed in range(3000):
        rng, models = random.Random(seed), three()
        ending = rng.random() < 0.3
        steps: list[RecoverySteps[Any]] = [recovering("1", models)]
        steps.append(cancel("2", CLUSTER, models, ()) if ending else recovering("2", models))
        replies: list[AdminReply] = [None, None]
        running, one = [0, 1], 0
        while running:
            if one not in running or rng.random() < 0.15:
                one = rng.choice(running)
            try:
                call = steps[one].send(replies[one])
            except StopIteration:
                running.remove(one)
            else:
                replies[one] = models[call.url].serve(call, readable=rng.random() < 0.8)
        recovered = [m for m in models.values() if m.cluster != CLUSTER]
        awake = [m for m in models.values() if m.cluster == CLUSTER and not m.request]
        made[len(recovered)] += 1
        assert len(recovered) <= 1, f"seed {seed}: two clusters"
        assert not recovered or len(awake) < 2, f"seed {seed}: the lost cluster has its quorum back"
    assert min(made[:2]) > 300


@pytest.mark.parametrize("how", ["recovered", "died before"])
def test_chosen_survivor_is_remembered_until_the_recovery_is_started_over(how: str) -> None:
    """The member is lost, and the cluster that came of it may have grown, and live."""
    models = three()
    chosen, *others = models.values()

    def serve(call: AdminCall) -> AdminReply:
        reply = (
            models[call.url].serve(call) if how == "recovered" or not isinstance(call.body, RecoverRequest) else None
        )
        return reply or AdminFailure("", "no answer")

    drive(recovering("1", models), serve)
    chosen.up = False
    assert drive(cancel("2", CLUSTER, models, ()), serve)
    assert drive(cancel("3", CLUSTER, models, [chosen.id]), serve)
    assert drive(recovering("4", models, [chosen.id]), serve) is None
    assert all(other.request for other in others)
    assert not drive(
        cancel("5", CLUSTER, models, [chosen.id], start_over=True), lambda call: models[call.url].serve(call)
    )
    assert not any(other.request for other in others)


def test_cancel_reports_members_that_cannot_be_unfrozen() -> None:
    """The last one that is left is frozen, and cannot be frozen anew by whoever cancels: its disk is full."""
    models = three()
    left, *others = models.values()
    for other in others:
        other.up = False
    left.request = "1"

    def serve(call: AdminCall) -> AdminReply:
        return (
            AdminFailure("out_of_space", "") if isinstance(call.body, FreezeRequest) else models[call.url].serve(call)
        )

    assert [*drive(cancel("2", CLUSTER, models, [other.id for other in others]), serve)] == [member("a").peer_url]
    assert left.request == "1"
