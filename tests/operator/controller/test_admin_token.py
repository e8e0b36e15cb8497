"""The admin token: never lost, never new beside members that know another one, and replaced while everybody goes on."""

import base64

import pytest
from tests.operator import oracles
from tests.operator.fake.api_server import token_of
from tests.operator.fake.cluster import NAME, InvariantViolation, OpenSim, Sim

from oarlock_operator import names
from oarlock_operator.api.status import Condition, Status
from oarlock_operator.resources.admin_secret import tokens_in

ADMIN, COPY = ("Secret", names.admin_secret(NAME)), ("Secret", names.admin_copy(NAME))


def progressing(sim: Sim) -> Condition:
    status = Status.model_validate(sim.objects[(names.KIND, NAME)]["status"])
    return next(one for one in status.conditions if one.type == "Progressing")


def prune(sim: Sim, *keys: tuple[str, str]) -> None:
    for key in keys:
        del sim.objects[key]
        sim.managed.pop((*key, names.MANAGER), None)


async def test_deleted_secret_is_restored_with_the_same_token() -> None:
    sim = OpenSim(3)
    reconciler = await sim.run()
    token = token_of(sim)
    assert "labels" not in sim.objects[COPY]["metadata"], "what prunes the first by its labels must not find the copy"
    for pruned in (ADMIN, COPY, ADMIN):
        prune(sim, pruned)
        await sim.run(5, reconciler)
        assert token_of(sim) == token
        assert tokens_in(sim.objects[COPY]) == {"token": token}
        assert progressing(sim).reason == "Idle"


async def test_loss_of_both_secrets_is_reported_until_a_user_restores_the_token() -> None:
    sim = OpenSim(3)
    reconciler = await sim.run()
    token = token_of(sim)
    prune(sim, ADMIN, COPY)
    await sim.run(10, reconciler)
    assert ADMIN not in sim.objects, "a new token would lock the operator out"
    message = progressing(sim)
    assert (message.status, message.reason) == ("False", "AdminTokenMissing")
    available = sim.objects[(names.KIND, NAME)]["status"]["conditions"][0]
    assert (available["type"], available["status"]) == ("Available", "Unknown"), "clients may be served"
    assert f"kubectl create secret generic {ADMIN[1]}" in message.message
    data = {"token": base64.b64encode(token.encode()).decode()}
    sim.put({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": ADMIN[1]}, "data": data})
    await sim.run(10, reconciler)
    assert progressing(sim).reason == "Idle"
    assert sim.objects[ADMIN]["metadata"]["ownerReferences"], "it goes with the cluster again"
    assert tokens_in(sim.objects[COPY]) == {"token": token}


async def test_a_token_is_replaced_step_by_step_and_once_for_each_request() -> None:
    """That members never refuse each other meanwhile is watched by an oracle (N20), after each side effect."""
    sim = OpenSim(3)
    reconciler = await sim.run()
    before, seen = token_of(sim), []

    def watch(what: str) -> None:
        if what == f"replace Secret/{ADMIN[1]}":
            seen.append(tokens_in(sim.objects[ADMIN]))

    sim.watch.append(watch)
    sim.annotate(names.ROTATE_ANNOTATION, "2026-12")
    await sim.run(20, reconciler)
    after = token_of(sim)
    assert after != before
    assert seen == [{"token": before, "next": after}, {"token": after, "previous": before}, {"token": after}]
    assert tokens_in(sim.objects[COPY]) == {"token": after}
    assert progressing(sim).reason == "Idle"
    assert sim.objects[(names.KIND, NAME)]["status"]["rotateToken"] == "2026-12"
    assert "TokenReplaced" in [one["reason"] for (kind, _), one in sim.objects.items() if kind == "Event"]
    sim.writes.clear()
    await sim.run(10, reconciler)
    assert sim.writes == []


async def test_oracle_detects_members_that_reject_each_others_token() -> None:
    """The oracle of the test above fires."""
    sim = OpenSim(3)
    await sim.run()
    oracles.check_state(sim)
    sim.tokens[next(iter(sim.tokens))] = ("another",)
    with pytest.raises(InvariantViolation, match="N20"):
        oracles.check_state(sim)


async def test_recreated_cluster_gets_a_new_token() -> None:
    sim = OpenSim(3)
    await sim.run()
    before = token_of(sim)
    sim.delete_cluster()
    sim.make_cluster(3)
    await sim.run(40)
    assert token_of(sim) not in ("", before)
    assert progressing(sim).reason == "Idle"
