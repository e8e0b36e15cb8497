"""A namespace that a backup tool copies or restores: the copy is isolated, says what it is, and can be detached."""

import base64
from dataclasses import replace

import pytest
from tests.operator.controller.recovery_support import ask, bootstrap_record, frozen, recovery_status, running, voters
from tests.operator.fake import tls, velero
from tests.operator.fake.api_server import token_of
from tests.operator.fake.cluster import NAME, NAMESPACE, Crash, OpenSim, Sim
from tests.operator.fake.velero import DATA, EVERYTHING, as_written_by_the_last_release, original, restore
from tests.operator.planner.support import condition_of

from oarlock.cluster.scope import scope_of
from oarlock_operator import names
from oarlock_operator.resources.admin_secret import tokens_in

DELETE = {"size": "1Gi", "retention": {"whenDeleted": "Delete", "whenScaled": "Retain"}}


def data(sim: Sim, name: str, key: str) -> bytes:
    return base64.b64decode(sim.objects[("Secret", name)]["data"][key])


def ca(sim: Sim) -> bytes:
    return data(sim, names.certificate_secret(NAME), "ca.crt")


async def recovered(sim: Sim, before: str, replicas: int = 3) -> None:
    """Asks for the recovery, and checks that the result is a new cluster which the operator manages."""
    ask(sim)
    operator = await sim.run(50)
    assert recovery_status(sim)["outcome"] == "Recovered"
    assert bootstrap_record(sim)["recoveredFrom"] == before != bootstrap_record(sim)["clusterID"]
    assert condition_of(sim, "Available").reason == "QuorumHealthy"
    assert condition_of(sim, "Progressing").reason == "Idle"
    assert voters(sim) == list(range(replicas))
    group = sim.group()
    assert group is not None
    assert {scope_of(one.peer_url) for one in group.voters} == {f"{NAMESPACE}/{NAME}"}
    sim.scale(replicas + 2)
    await sim.run(25, operator)
    assert voters(sim) == list(range(replicas + 2))


@pytest.mark.parametrize("kinds", [DATA, EVERYTHING], ids=["data", "with-pods"])
@pytest.mark.parametrize("old", [False, True], ids=["today", "objects-of-0.2"])
async def test_a_copy_is_isolated_until_it_is_detached(
    kinds: tuple[str, ...], old: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    prod = await original(monkeypatch, tls={}, auth={})
    if old:
        as_written_by_the_last_release(prod)
    sim = restore(prod, kinds)

    def no_member_has_the_originals_credentials(_: str) -> None:
        for pod, _disk in sim.running():
            uid = pod["metadata"]["uid"]
            assert token_of(prod) not in sim.tokens[uid]
            assert not tls.trusts(ca(prod), sim.certificates[uid].certificate)
            assert ca(prod) not in sim.certificates[uid].authorities

    sim.watch.append(no_member_has_the_originals_credentials)
    await sim.run(15)
    assert len(list(sim.running())) == 3
    for kind in ("Available", "Progressing", "Degraded"):
        assert condition_of(sim, kind).reason == "Copied"
        assert f"a copy of prod/{NAME}" in condition_of(sim, kind).message
        assert f"kubectl raft detach {NAME} -n {NAMESPACE}" in condition_of(sim, kind).message
    states = {one["state"] for one in sim.objects[(names.KIND, NAME)]["status"]["members"]}
    assert states == {"Copied"}
    assert not sim.calls, "no member is changed before a person asks"

    await recovered(sim, bootstrap_record(prod)["clusterID"])
    assert token_of(prod) not in tokens_in(sim.objects[("Secret", names.admin_copy(NAME))]).values()
    assert data(sim, names.client_admin(NAME), "token") != data(prod, names.client_admin(NAME), "token")


@pytest.mark.long
@pytest.mark.parametrize("how", ["one-volume", "one-member", "with-status", "scaled-in"])
async def test_unusual_copies_can_be_detached(how: str, monkeypatch: pytest.MonkeyPatch) -> None:
    replicas = 1 if how == "one-member" else 3
    prod = await original(monkeypatch, 5 if how == "scaled-in" else replicas)
    if how == "scaled-in":
        with monkeypatch.context() as patched:
            patched.setattr("tests.operator.fake.cluster.NAMESPACE", velero.ORIGINAL)
            prod.scale(3)
            await prod.run(30)
    sim = restore(prod, volumes=[1] if how == "one-volume" else None, status=how == "with-status")
    await sim.run(15)
    assert condition_of(sim, "Available").reason == "Copied"
    await recovered(sim, bootstrap_record(prod)["clusterID"], replicas)
    assert bootstrap_record(sim)["adopted"], "the copied claims grow and are deleted like the cluster's own"


async def test_a_copied_pod_that_is_still_restoring_its_volume_is_not_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    sim = restore(await original(monkeypatch), EVERYTHING)
    pod = sim.objects[("Pod", f"{NAME}-1")]
    pod["spec"]["initContainers"] = [{"name": "restore-wait"}]
    operator = await sim.run(15)
    assert sim.objects[("Pod", f"{NAME}-1")] is pod
    assert f"init containers have finished: {NAME}-1" in condition_of(sim, "Available").message
    del pod["spec"]["initContainers"]
    await sim.run(10, operator)
    assert len(list(sim.running())) == 3


async def test_a_copy_without_volumes_is_a_new_cluster_with_its_own_credentials(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    prod = await original(monkeypatch, tls={})
    sim = restore(prod, (names.KIND, "Secret", "ConfigMap"))
    await sim.run(40)
    assert condition_of(sim, "Available").reason == "QuorumHealthy"
    assert token_of(sim) != token_of(prod)
    assert ca(prod) not in ca(sim)


@pytest.mark.long
@pytest.mark.parametrize("effects", range(1, 9))
async def test_operator_crash_does_not_leave_a_copy_with_the_original_credentials(
    effects: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    prod = await original(monkeypatch, tls={})
    as_written_by_the_last_release(prod)
    sim = restore(prod)
    sim.fail_after = effects
    with pytest.raises(Crash):
        await sim.run(10)
    await sim.run(10)
    assert condition_of(sim, "Available").reason == "Copied"
    assert token_of(sim) != token_of(prod)
    assert ca(prod) not in ca(sim)


@pytest.mark.parametrize("kinds", [DATA, EVERYTHING], ids=["data", "with-pods"])
async def test_restored_volumes_are_recovered_from_the_newest_one(kinds: tuple[str, ...]) -> None:
    before = OpenSim(3, spec={"tls": {}})
    await before.run(40)
    sim = restore(before, kinds)
    operator = await sim.run(15)
    for kind in ("Progressing", "Degraded"):
        assert condition_of(sim, kind).reason == "VolumesRestored"
        assert f"kubectl raft recover {NAME} -n {NAMESPACE}" in condition_of(sim, kind).message
    assert (token_of(sim), ca(sim)) == (token_of(before), ca(before)), "it is the same cluster for its clients"
    sim.scale(5)
    await sim.run(10, operator)
    assert not sim.calls
    sim.scale(3)
    newest = sim.disk_of(f"{NAME}-1")
    assert newest is not None
    newest.log += 50
    await recovered(sim, bootstrap_record(before)["clusterID"])
    assert bootstrap_record(sim)["seed"] == f"{NAME}-1"


async def test_a_recovery_of_restored_volumes_waits_for_a_member_that_does_not_respond() -> None:
    before, _ = await running()
    sim = restore(before)
    sim.down.add(f"{NAME}-2")
    await sim.run(10)
    ask(sim)
    await sim.run(10)
    assert condition_of(sim, "Progressing").reason == "RecoveryBlocked"
    assert not frozen(sim)
    sim.down.clear()
    await sim.run(40)
    assert recovery_status(sim)["outcome"] == "Recovered"


async def test_a_single_restored_volume_of_three_can_be_recovered() -> None:
    before, _ = await running()
    sim = restore(before, volumes=[2])
    await sim.run(15)
    assert condition_of(sim, "Degraded").reason == "VolumesRestored"
    await recovered(sim, bootstrap_record(before)["clusterID"])


async def test_a_recovered_cluster_is_adopted_although_a_retained_volume_has_the_old_id() -> None:
    before, operator = await running(5)
    before.scale(3)
    await before.run(30, operator)
    sim = restore(before)
    await sim.run(15)
    ask(sim)
    await sim.run(50)
    assert recovery_status(sim)["outcome"] == "Recovered"
    for ordinal in (3, 4):
        sim.bind(sim.objects[("PersistentVolumeClaim", names.claim(NAME, ordinal))], "node-0")
    cluster_id = bootstrap_record(sim)["clusterID"]
    sim.delete_cluster()
    sim.make_cluster(3)
    await sim.run(30)
    assert bootstrap_record(sim)["clusterID"] == cluster_id
    assert condition_of(sim, "Degraded").reason == "AllHealthy"


async def test_a_duplicate_member_degrades_the_cluster() -> None:
    sim, operator = await running()
    sim.duplicates = [f"{NAME}-1-0123456789abcdef"]
    await sim.run(2, operator)
    assert (condition_of(sim, "Degraded").status, condition_of(sim, "Degraded").reason) == ("True", "DuplicateMember")
    assert sim.duplicates[0] in condition_of(sim, "Degraded").message


async def test_the_ca_lives_as_long_as_the_volumes() -> None:
    sim = OpenSim(3, spec={"tls": {}, "storage": DELETE})
    operator = await sim.run(40)
    first = ca(sim)
    sim.edit(storage={"size": "1Gi", "retention": {"whenDeleted": "Retain", "whenScaled": "Retain"}})
    await sim.run(5, operator)
    sim.delete_cluster()
    sim.make_cluster(3, {"tls": {}, "storage": DELETE})
    await sim.run(40)
    assert condition_of(sim, "Available").reason == "QuorumHealthy"
    assert ca(sim) == first
    sim.delete_cluster()
    assert not [key for key in sim.objects if key[0] in ("Secret", "PersistentVolumeClaim")]


async def test_an_upgraded_operator_records_the_origin_and_replaces_nothing() -> None:
    sim = OpenSim(3, spec={"tls": {}})
    await sim.run(40)
    as_written_by_the_last_release(sim)
    before = token_of(sim), ca(sim), {one["metadata"]["uid"] for one, _ in sim.running()}
    await sim.run(10)
    assert (token_of(sim), ca(sim), {one["metadata"]["uid"] for one, _ in sim.running()}) == before
    secrets = [one for (kind, _), one in sim.objects.items() if kind == "Secret"]
    assert [one["metadata"]["annotations"][names.ORIGIN_ANNOTATION] for one in secrets] == [f"{NAMESPACE}/{NAME}"] * 4


async def test_a_copied_volume_in_a_healthy_cluster_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.operator.oracles.check_state", lambda _: None)  # It permits only one cluster id.
    monkeypatch.setattr("tests.operator.oracles.check_reset_after_recovery", lambda *_: None)
    prod = await original(monkeypatch)
    sim = OpenSim(3, seed=1)
    operator = await sim.run()
    claim = sim.objects[("PersistentVolumeClaim", names.claim(NAME, 2))]["metadata"]["uid"]
    sim.disks[claim] = replace(next(iter(prod.disks.values())), copied_from=f"prod/{NAME}")
    sim.groups |= {id_: replace(group, leader="") for id_, group in prod.groups.items()}
    await sim.run(20, operator)
    assert condition_of(sim, "Degraded").reason == "AllHealthy"
    assert sim.disks[claim].quarantined == 1
