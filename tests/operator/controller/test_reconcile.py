"""Whole passes over a simulated Kubernetes with simulated members: what a user does, and what fails meanwhile."""

import base64
from typing import Any

import pytest
from tests.operator.fake import admin_api
from tests.operator.fake.cluster import NAME, Crash, FakeKube, InvariantViolation, OpenSim, Sim

from oarlock.wire.admin_models import BootstrapRequest, ConfigurationRequest, ResetRequest, StatusResponse
from oarlock_operator import names
from oarlock_operator.api.status import Status
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.state.observed import Endpoint


def status(sim: Sim) -> Status:
    return Status.model_validate(sim.objects[(names.KIND, NAME)]["status"])


def condition(sim: Sim, kind: str) -> tuple[str, str]:
    found = next(one for one in status(sim).conditions if one.type == kind)
    return found.status, found.reason


def voters(sim: Sim) -> list[int]:
    group = sim.group()
    assert group is not None
    return sorted(names.ordinal_of_member(NAME, member.id) or 0 for member in group.voters)


def pods(sim: Sim) -> int:
    return sum(kind == "Pod" for kind, _ in sim.objects)


@pytest.mark.parametrize("replicas", [1, 2, 3, 5, 9])
async def test_cluster_is_bootstrapped_once_and_reaches_its_size(replicas: int) -> None:
    sim = OpenSim(replicas)
    await sim.run()
    assert voters(sim) == list(range(replicas))
    assert sim.calls.count("bootstrap demo-0") == 1
    assert condition(sim, "Available") == ("True", "QuorumHealthy")
    assert condition(sim, "Progressing") == ("False", "Idle")
    assert condition(sim, "Degraded") == ("False", "EvenSize" if replicas == 2 else "AllHealthy")
    assert status(sim).replicas == status(sim).ready_replicas == replicas


@pytest.mark.parametrize("saved", [b"%s\n", b"\xef\xbb\xbf%s\r\n"])
async def test_token_saved_with_whitespace_or_a_byte_order_mark_still_works(saved: bytes) -> None:
    """The members read it in their file, white space and byte-order mark or not; so must the operator."""
    sim = OpenSim(3)
    reconciler = await sim.run()
    secret = sim.objects[("Secret", names.admin_secret(NAME))]
    secret["data"]["token"] = base64.b64encode(saved % base64.b64decode(secret["data"]["token"])).decode()
    await sim.run(5, reconciler)
    assert condition(sim, "Available") == ("True", "QuorumHealthy")


async def test_bootstrap_intent_is_not_written_if_the_resource_version_changed() -> None:
    """Somebody changed the object in between: the latch is refused, and planned again on what is there now."""
    sim = OpenSim(3)
    reconciler = sim.reconciler()
    await sim.run(3, reconciler)
    assert "bootstrap" not in sim.objects[(names.KIND, NAME)]["status"]
    members, notes = reconciler._context.members, 0
    real = members.status

    async def status_then_edit(endpoint: Endpoint) -> StatusResponse:
        nonlocal notes
        status = await real(endpoint)
        if notes < 20:
            notes += 1
            sim.touch(sim.objects[(names.KIND, NAME)])
        return status

    members.status = status_then_edit  # type: ignore[method-assign]  # a person who edits while we look
    await sim.run(4, reconciler)
    assert "bootstrap" not in sim.objects[(names.KIND, NAME)]["status"]
    await sim.run(20, reconciler)
    assert voters(sim) == [0, 1, 2]


async def test_all_missing_members_are_added_in_one_change() -> None:
    """Never through an even size: 1 to 3, 3 to 5 and back are one change each (rules 13 and 14)."""
    sim = OpenSim(3)
    await sim.run()
    assert [call for call in sim.calls if call.startswith("configure")] == ["configure 1+2"]
    sim.calls.clear()
    sim.scale(5)
    await sim.run()
    sim.scale(3)
    await sim.run()
    assert [call for call in sim.calls if call.startswith("configure")] == ["configure 3+2", "configure 3+0"]
    assert pods(sim) == 3


@pytest.mark.parametrize("policy", ["Retain", "Delete"])
async def test_scaling_from_three_to_one_and_back_works_with_either_retention_policy(policy: str) -> None:
    """A kept volume is reset before its member is added again, since its old id has a tombstone (rule 15)."""
    retention = {"whenDeleted": "Retain", "whenScaled": policy}
    sim = OpenSim(3, spec={"storage": {"size": "1Gi", "retention": retention}})
    await sim.run()
    sim.scale(1)
    await sim.run()
    claims = [name for kind, name in sim.objects if kind == "PersistentVolumeClaim"]
    assert len(claims) == (3 if policy == "Retain" else 1)
    assert pods(sim) == 1
    sim.scale(3)
    await sim.run()
    assert voters(sim) == [0, 1, 2]
    resets = [call for call in sim.calls if call.startswith("reset")]
    assert sorted(resets) == (["reset demo-1", "reset demo-2"] if policy == "Retain" else [])


async def test_leadership_is_transferred_before_the_leader_is_removed() -> None:
    sim = OpenSim(5)
    await sim.run()
    group = sim.group()
    assert group is not None
    group.leader = next(m.id for m in group.voters if m.id.startswith("demo-4-"))
    sim.calls.clear()
    sim.scale(3)
    await sim.run()
    assert [call.split()[0] for call in sim.calls] == ["transfer", "drain", "drain", "configure"]
    assert voters(sim) == [0, 1, 2]


async def test_a_quiet_cluster_causes_no_writes() -> None:
    """Invariant 10: healthy and unchanged means not one write to the API server, and none to members."""
    sim = OpenSim(3)
    reconciler = await sim.run()
    sim.writes.clear()
    sim.calls.clear()
    await sim.run(20, reconciler)
    assert sim.writes == []
    assert sim.calls == []


async def requests_of(sim: Sim, seconds: float, refuses: str = "") -> int:
    """How often Kubernetes is asked in this time, where no event wakes the operator. Renewals of the Lease aside."""
    asked = 0

    async def before(verb: str, kind: str, name: str) -> None:
        nonlocal asked
        asked += kind not in ("Member", "Lease")
        if verb == "apply" and kind == refuses:
            raise KubeError(422, "spec.template: Invalid value")

    sim.before = before  # type: ignore[method-assign]  # its hook for tests
    reconciler, end = sim.reconciler(), sim.now + seconds
    while sim.now < end:
        delay = await reconciler.reconcile(woken=False)
        assert delay is not None
        sim.now += delay
    return asked


async def test_writes_that_kubernetes_rejects_are_retried_with_backoff() -> None:
    sim = OpenSim(3)
    asked = await requests_of(sim, 600, refuses="StatefulSet")
    assert condition(sim, "Progressing") == ("False", "ReconcileError")
    assert asked < 600, "each try takes a dozen requests, and is made twice a minute in the end"


async def test_waiting_for_pods_keeps_the_api_request_rate_low() -> None:
    sim = OpenSim(3)  # whose controllers never run
    assert await requests_of(sim, 600) < 400


async def test_a_deleted_pod_comes_back_as_the_same_member() -> None:
    sim = OpenSim(3)
    await sim.run()
    group = sim.group()
    assert group is not None
    before = {m.id for m in group.voters}
    for ordinal in range(3):
        sim.delete_pod(ordinal)
        await sim.run(5)
    assert {m.id for m in group.voters} == before


async def test_a_silent_member_is_never_removed() -> None:
    """Not to answer is no proof of a lost disk."""
    sim = OpenSim(3)
    await sim.run()
    sim.down.add("demo-1")
    sim.calls.clear()
    await sim.run(50)
    assert sim.calls == []
    assert voters(sim) == [0, 1, 2]
    assert condition(sim, "Degraded") == ("True", "MembersUnhealthy")
    assert condition(sim, "Available")[0] == "True"


@pytest.mark.parametrize("damage", ["emptied", "corrupt", "another volume"])
async def test_a_member_whose_disk_is_proven_lost_is_replaced(damage: str) -> None:
    sim = OpenSim(3)
    await sim.run()
    group, disk = sim.group(), sim.disk_of("demo-1")
    assert group is not None
    assert disk is not None
    old = disk.node_id
    if damage == "emptied":
        sim.empty_disk(1)
    elif damage == "corrupt":
        disk.corrupt = True
    else:
        disk.volume_uid = "an older claim"
    await sim.run()
    assert voters(sim) == [0, 1, 2]
    assert old in group.tombstones
    assert old not in {m.id for m in group.voters}
    assert condition(sim, "Degraded")[0] == "False"


async def test_two_lost_disks_of_three_change_nothing() -> None:
    """There is no quorum left to decide; the operator says so and waits for a person."""
    sim = OpenSim(3)
    await sim.run()
    sim.empty_disk(1)
    sim.empty_disk(2)
    sim.calls.clear()
    await sim.run()
    assert sim.calls == []
    assert condition(sim, "Available") == ("False", "QuorumLost")


async def test_cluster_that_lost_every_disk_is_not_bootstrapped_again() -> None:
    sim = OpenSim(3)
    await sim.run()
    for ordinal in range(3):
        sim.empty_disk(ordinal)
    sim.calls.clear()
    await sim.run()
    assert sim.calls == []
    assert condition(sim, "Available") == ("False", "DataLost")


@pytest.mark.parametrize("size", [1, 3])
async def test_cluster_whose_only_data_is_corrupt_is_not_told_to_recover(size: int) -> None:
    sim = OpenSim(size)
    await sim.run()
    for ordinal in range(1, size):
        sim.empty_disk(ordinal)
    for _, disk in sim.running():
        disk.corrupt = bool(disk.cluster_id)
    sim.calls.clear()
    await sim.run()
    assert sim.calls == []
    message = next(one.message for one in status(sim).conditions if one.type == "Available")
    assert "oarlock snapshot salvage" in message
    assert "kubectl raft recover" not in message


async def test_recreated_cluster_adopts_its_volumes() -> None:
    """Deleted and applied again with Retain: the data is there and nothing is founded again."""
    sim = OpenSim(5)
    await sim.run()
    old = sim.group()
    assert old is not None
    sim.delete_cluster()
    sim.calls.clear()
    sim.make_cluster(3)
    await sim.run()
    assert sim.group() is old
    assert not [call for call in sim.calls if call.startswith("bootstrap")]
    bootstrap_status = status(sim).bootstrap
    assert bootstrap_status is not None
    assert bootstrap_status.adopted
    assert voters(sim) == [0, 1, 2]
    assert pods(sim) == 3


@pytest.mark.parametrize("image", ["a:1", "bad:1"])
async def test_cluster_deleted_before_bootstrap_can_be_created_again(image: str) -> None:
    """Deleted before it was bootstrapped, and applied again, perhaps with another image."""
    sim = OpenSim(3, spec={"image": image})
    await sim.run(3)
    assert not sim.groups
    sim.delete_cluster()
    sim.make_cluster(3, {"image": "a:1"})
    await sim.run(40)
    assert voters(sim) == [0, 1, 2]
    uid = sim.objects[(names.KIND, NAME)]["metadata"]["uid"]
    claims = [item for (kind, _), item in sim.objects.items() if kind == "PersistentVolumeClaim"]
    assert [claim["metadata"]["labels"][names.CLUSTER_UID_LABEL] for claim in claims] == [uid] * 3


@pytest.mark.parametrize("doubt", ["a member was there", "set aside", "not scanned yet", "its owner is gone"])
async def test_old_volume_that_may_have_held_data_blocks_bootstrap(doubt: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Who was wiped or reset calls itself empty too. What the message tells to do helps."""
    sim = OpenSim(3)
    await sim.run(3)
    sim.delete_cluster()
    claim = sim.objects[("PersistentVolumeClaim", "data-demo-1")]
    disk, meta = sim.disks[claim["metadata"]["uid"]], claim["metadata"]
    if doubt == "a member was there":
        meta["annotations"] = {names.MEMBER_ANNOTATION: "demo-1-0123456789abcdef"}
    elif doubt == "set aside":
        disk.quarantined = 1
    elif doubt == "its owner is gone":
        meta["ownerReferences"] = [names.owner(NAME, "another")]
    elif doubt == "not scanned yet":
        real = admin_api.status

        def unscanned(*arguments: Any) -> StatusResponse:
            reported = real(*arguments)
            if reported.name != "demo-1":
                return reported
            return reported.model_copy(
                update={"storage": reported.storage.model_copy(update={"quarantines_known": False})}
            )

        monkeypatch.setattr(admin_api, "status", unscanned)
    sim.make_cluster(3)
    reconciler = await sim.run(20)
    assert sim.groups == {}
    assert condition(sim, "Available") == condition(sim, "Progressing") == ("False", "ForeignVolumes")
    reported = next(one.message for one in status(sim).conditions if one.type == "Available")
    assert "kubectl delete -n default pvc/data-demo-1 pod/demo-1" in reported
    monkeypatch.undo()
    sim.delete_claim(1)
    sim.delete_pod(1)
    await sim.run(40, reconciler)
    assert voters(sim) == [0, 1, 2]


async def test_a_smaller_spec_waits_until_writes_are_accepted() -> None:
    """min_voters is a latch in replicated state: below it no write is ever accepted, so it is reached first."""
    sim = OpenSim(5)
    reconciler = sim.reconciler()
    for _ in range(30):
        await sim.run(1, reconciler)
        if sim.groups:
            break
    sim.scale(3)
    await sim.run(40, reconciler)
    group = sim.group()
    assert group is not None
    assert group.min_voters == 0
    assert voters(sim) == [0, 1, 2]
    assert condition(sim, "Available")[0] == "True"


async def test_replicas_follow_the_committed_configuration() -> None:
    """While the joint configuration is not committed, its outgoing members keep their pods."""
    sim = OpenSim(5)
    reconciler = await sim.run()
    sim.hold_commits = True
    sim.scale(3)
    await sim.run(20, reconciler)
    assert pods(sim) == 5
    assert condition(sim, "Progressing") == ("True", "ChangeInProgress")
    sim.hold_commits = False
    await sim.run(5, reconciler)
    assert pods(sim) == 3


async def test_member_unknown_to_the_operator_is_never_removed() -> None:
    sim = OpenSim(3)
    await sim.run()
    group = sim.group()
    assert group is not None
    stranger = group.voters[0].model_copy(update={"id": "outside-0123456789abcdef"})
    group.learners.append(stranger)
    sim.scale(1)
    await sim.run()
    assert voters(sim) == [0]
    assert stranger in group.learners


async def test_two_operators_do_not_act_at_once() -> None:
    sim = OpenSim(3)
    first = await sim.run(3)
    second = sim.reconciler("operator-2")
    sim.writes.clear()
    sim.calls.clear()
    for _ in range(10):
        await sim.run(1, first)
        before = (len(sim.writes), len(sim.calls))
        await second.reconcile(woken=True)
        assert (len(sim.writes), len(sim.calls)) == before


async def test_foreign_object_with_the_name_of_a_child_is_left_unchanged() -> None:
    sim = OpenSim(3)
    meta = {"name": NAME, "namespace": "default"}
    theirs = sim.put({"apiVersion": "v1", "kind": "Service", "metadata": meta, "spec": {"ports": []}})
    version = theirs["metadata"]["resourceVersion"]
    await sim.run()
    assert sim.objects[("Service", NAME)]["metadata"]["resourceVersion"] == version
    assert ("StatefulSet", NAME) not in sim.objects
    assert condition(sim, "Available") == ("False", "NameTaken")


async def scenario(sim: Sim) -> None:
    """Founded, grown, a disk lost, shrunk to one: the acts that leave something half done when they are cut off."""
    await sim.run(25)
    sim.scale(5)
    await sim.run(15)
    sim.empty_disk(2)
    await sim.run(15)
    sim.scale(1)
    await sim.run(20)


@pytest.mark.long
@pytest.mark.timeout(1200)
async def test_a_crash_after_any_side_effect_ends_in_the_same_state() -> None:
    """Invariant 11: the operator dies right after each single write or call, once each, and another one goes on."""
    uninterrupted = OpenSim(3)
    await scenario(uninterrupted)
    effects = len(uninterrupted.writes) + len(uninterrupted.calls)
    assert effects > 30
    for cut in range(1, effects + 1):
        sim = OpenSim(3)
        sim.fail_after = cut
        try:
            await scenario(sim)
        except Crash:
            sim.now += 60  # the Lease of the dead one runs out
            survivor = sim.reconciler("operator-2")
            for step in (5, 1):
                if sim.objects[(names.KIND, NAME)]["spec"]["replicas"] != step:
                    await sim.run(30, survivor)
                sim.scale(step)
                await sim.run(30, survivor)
        assert voters(sim) == [0], f"cut after {cut}"
        assert pods(sim) == 1, f"cut after {cut}"
        assert condition(sim, "Available")[0] == "True", f"cut after {cut}"


@pytest.mark.long
@pytest.mark.parametrize("nth", range(1, 12))
async def test_lost_response_does_not_cause_a_repeated_action(nth: int) -> None:
    """The call took effect, its answer did not arrive: the next pass looks instead of asking again."""
    sim = OpenSim(3)
    reconciler = sim.reconciler()
    done = 0
    for _ in range(60):
        if len(sim.calls) >= nth - 1 and done < 1:
            sim.lose_response, done = True, 1
        await sim.run(1, reconciler)
        if len(sim.calls) == nth + 1:
            sim.scale(5)
    await sim.run(20, reconciler)
    assert sim.calls.count("bootstrap demo-0") == 1
    assert voters(sim) == list(range(len(voters(sim))))
    assert condition(sim, "Available")[0] == "True"


async def test_oracles_detect_injected_violations() -> None:
    """Each thing that the model forbids is noticed when it is done."""
    sim = OpenSim(3)
    reconciler = await sim.run()
    kube, members = reconciler._context.kube, reconciler._context.members
    assert isinstance(kube, FakeKube)
    kube.operator_view.cluster["status"]["operation"] = {"type": "ScaleIn"}  # else that is what is noticed first
    sts = await kube.get("apps/v1", "StatefulSet", "default", NAME)
    assert sts is not None
    sts["spec"]["replicas"] = 1
    with pytest.raises(InvariantViolation, match="before the members are removed"):
        await kube.apply({**sts, "metadata": {"name": NAME, "namespace": "default"}})
    claim = await kube.get("v1", "PersistentVolumeClaim", "default", "data-demo-1")
    assert claim is not None
    with pytest.raises(InvariantViolation, match="volume of a member"):
        await kube.delete(claim, unchanged=True)
    group = sim.group()
    assert group is not None
    ip = f"10.0.0.{names.ordinal_of_member(NAME, group.leader)}"
    secret = sim.objects[("Secret", "demo-admin")]
    token = base64.b64decode(secret["data"]["token"]).decode()
    leader = [m for m in group.voters if m.id == group.leader]
    others = [m for m in group.voters if m.id != group.leader]
    for voters_, why in ((leader + others[:1], "data is intact"), (others, "leader|data is intact")):
        with pytest.raises(InvariantViolation, match=why):
            await members.configure(
                Endpoint(ip, token), ConfigurationRequest(voters=voters_, if_config=group.model().id)
            )
    with pytest.raises(InvariantViolation, match="resets a member"):
        await members.reset(Endpoint(ip, token), ResetRequest(request_id="r", node_id=group.leader))
    sim.empty_disk(1)
    sim.settle()
    with pytest.raises(InvariantViolation, match="a volume holds an existing cluster"):
        await members.bootstrap(Endpoint("10.0.0.1", token), BootstrapRequest(request_id="r", cluster_id="c"))
