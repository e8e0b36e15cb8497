"""The admin token, where others write or refuse its Secrets."""

import base64
from typing import Any

import pytest
from tests.operator import oracles
from tests.operator.fake import controllers, raft
from tests.operator.fake.api_server import token_of
from tests.operator.fake.cluster import NAME, InvariantViolation, OpenSim, Sim
from tests.operator.fuzzer import quiet_logs

from oarlock_operator import names
from oarlock_operator.api.status import Status
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.resources.admin_secret import tokens_in

ADMIN, COPY = ("Secret", names.admin_secret(NAME)), ("Secret", names.admin_copy(NAME))


@pytest.fixture(autouse=True)
def _quiet() -> None:
    quiet_logs()


def condition_text(sim: Sim, kind: str = "Progressing") -> str:
    status = Status.model_validate(sim.objects[(names.KIND, NAME)]["status"])
    one = next(one for one in status.conditions if one.type == kind)
    return f"{one.status} {one.reason}: {one.message}"


def refuse_the_copy(sim: Sim) -> None:
    """A quota of Secrets, a policy that wants labels on everything, or the ClusterRole of the chart before."""

    async def before(verb: str, kind: str, name: str) -> None:
        if verb == "apply" and (kind, name) == COPY:
            raise KubeError(403, "exceeded quota: secrets, requested: count/secrets=1")

    sim.before = before  # type: ignore[method-assign]


async def test_rejected_secret_copy_does_not_block_bootstrap() -> None:
    sim = OpenSim(3)
    refuse_the_copy(sim)
    await sim.run(60)
    assert sim.group() is not None, condition_text(sim)


async def test_rejected_secret_copy_does_not_block_the_replacement_of_a_lost_disk() -> None:
    """The operator was upgraded: a running cluster has no copy yet."""
    sim = OpenSim(3)
    await sim.run()
    del sim.objects[COPY]
    sim.managed.pop((*COPY, names.MANAGER), None)
    refuse_the_copy(sim)
    sim.empty_disk(1)
    sim.calls.clear()
    await sim.run(60)
    assert any(call.startswith("configure") for call in sim.calls), condition_text(sim)


async def test_foreign_secret_with_the_name_of_the_copy_is_left_unchanged() -> None:
    """A running cluster; the operator is upgraded, and `demo-admin-copy` has been somebody's for a year."""
    sim = OpenSim(3)
    await sim.run()
    del sim.objects[COPY]
    sim.managed.pop((*COPY, names.MANAGER), None)
    theirs = {"password": base64.b64encode(b"theirs").decode(), "token": base64.b64encode(b"also-theirs").decode()}
    sim.put({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": COPY[1]}, "data": dict(theirs)})
    try:
        await sim.run(10)
    except InvariantViolation as oracle:
        raise AssertionError(str(oracle)) from None
    assert sim.objects[COPY]["data"] == theirs
    assert condition_text(sim, "Available").startswith("True"), condition_text(sim, "Available")


async def test_a_restored_secret_does_not_replace_the_token_again() -> None:
    """A tool prunes the Secret with each sync: each time the token is replaced anew, for one old request."""
    sim = OpenSim(3)
    reconciler = await sim.run()
    sim.annotate(names.ROTATE_ANNOTATION, "2026-12")
    await sim.run(20, reconciler)
    token = token_of(sim)
    del sim.objects[ADMIN]
    sim.managed.pop((*ADMIN, names.MANAGER), None)
    await sim.run(20, reconciler)
    assert token_of(sim) == token


async def test_previous_token_is_removed_from_a_secret_that_another_tool_restored() -> None:
    """A backup of the Secret, taken while the token was replaced, is restored by a person or by Velero."""
    sim = OpenSim(3)
    reconciler = await sim.run()
    now = base64.b64encode(token_of(sim).encode()).decode()
    old = base64.b64encode(b"an-old-token").decode()
    sim.managed.pop((*ADMIN, names.MANAGER), None)
    del sim.objects[ADMIN]
    meta = {"name": ADMIN[1]}
    sim.put({"apiVersion": "v1", "kind": "Secret", "metadata": meta, "data": {"token": now, "previous": old}})
    await sim.run(20, reconciler)
    sim.writes.clear()
    await sim.run(10, reconciler)
    assert "previous" not in tokens_in(sim.objects[ADMIN]), (condition_text(sim), sim.writes)


async def test_secret_without_a_usable_token_is_restored_or_reported() -> None:
    """Somebody saved two words in it. Members that run go on; each one that restarts ends at its start."""
    sim = OpenSim(3)
    reconciler = await sim.run()
    sim.objects[ADMIN]["data"]["token"] = base64.b64encode(b"two words").decode()
    sim.touch(sim.objects[ADMIN])
    await sim.run(10, reconciler)
    message = condition_text(sim)
    assert "token" in tokens_in(sim.objects[ADMIN]) or "oken" in message, message


async def test_foreign_secret_keeps_its_data_and_gets_no_owner(monkeypatch: pytest.MonkeyPatch) -> None:
    """The same without the oracle: what becomes of it."""
    sim = OpenSim(3)
    await sim.run()
    del sim.objects[COPY]
    sim.managed.pop((*COPY, names.MANAGER), None)
    theirs = {"token": base64.b64encode(b"theirs").decode()}
    sim.put({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": COPY[1]}, "data": dict(theirs)})
    monkeypatch.setattr(oracles, "check_apply", lambda *_: None)
    await sim.run(10)
    found = sim.objects[COPY]
    assert (found["data"], found["metadata"].get("ownerReferences")) == (theirs, None)


def read_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes each Pod keep the token that it started with, as it does until the kubelet updates its files."""
    real = controllers.kubelet

    def kubelet(sim: Sim, pod: Any) -> bool:
        uid = pod["metadata"]["uid"]
        before = sim.tokens.get(uid)
        moved = real(sim, pod)
        if before is not None:
            sim.tokens[uid] = before
        return moved

    monkeypatch.setattr(controllers, "kubelet", kubelet)
    monkeypatch.setattr(oracles, "_check_tokens", lambda *_: None)


@pytest.mark.parametrize("restarted", [False, True])
async def test_copy_keeps_the_working_token_when_the_admin_secret_is_overwritten(
    monkeypatch: pytest.MonkeyPatch, restarted: bool
) -> None:
    """An older operator (a tool had deleted the Secret), or a person: the copy has the token that the members know."""
    read_once(monkeypatch)
    sim = OpenSim(3)
    reconciler = await sim.run()
    right = token_of(sim)
    sim.objects[ADMIN]["data"]["token"] = base64.b64encode(b"another").decode()
    sim.touch(sim.objects[ADMIN])
    await sim.run(10, reconciler)
    assert tokens_in(sim.objects[COPY]) == {"token": right}, "so far it is kept"
    if restarted:
        sim.delete_pod(2)
        await sim.run(10, reconciler)
        assert tokens_in(sim.objects[COPY]) == {"token": right}, "two of three members know no other"
    assert condition_text(sim, "Available").startswith("True"), (condition_text(sim, "Available"), condition_text(sim))


async def test_snapshots_continue_while_a_token_rotation_waits_for_a_down_member() -> None:
    sim = OpenSim(3, spec={"snapshots": {"intervalSeconds": 30}})
    reconciler = await sim.run()
    sim.down.add("demo-2")
    sim.annotate(names.ROTATE_ANNOTATION, "1")
    await sim.run(5, reconciler)
    sim.calls.clear()
    for _ in range(30):
        group = sim.group()
        assert group is not None
        raft.write(group, sim.logs(group), sim.up(group))
        sim.now += 60
        await sim.run(1, reconciler)
    assert any(call.startswith("snapshot") for call in sim.calls), condition_text(sim)


@pytest.mark.long
@pytest.mark.parametrize("step", [1, 2])
async def test_token_rotation_that_another_tool_reverts_still_replaces_the_token(step: int) -> None:
    """What owns the Secret (GitOps, External Secrets) writes its own `token` again, once, in the middle."""
    sim = OpenSim(3)
    reconciler = await sim.run()
    leaked, steps = sim.objects[ADMIN]["data"]["token"], 0

    def undo(what: str) -> None:
        nonlocal steps
        if what == f"replace Secret/{ADMIN[1]}":
            steps += 1
            if steps == step:
                sim.objects[ADMIN]["data"] = {"token": leaked}
                sim.touch(sim.objects[ADMIN])

    sim.watch.append(undo)
    sim.annotate(names.ROTATE_ANNOTATION, "it has leaked")
    await sim.run(40, reconciler)
    assert sim.objects[ADMIN]["data"]["token"] != leaked, condition_text(sim)
