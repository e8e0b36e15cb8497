"""Checks that the conditions name slow and half-broken members, in messages that do not follow the measurements."""

import pytest
from tests.operator.fake.cluster import NAME
from tests.operator.status.support import Observed

from oarlock.api.stand_in import blocked_status
from oarlock.wire.admin_models import PeerErrorModel, Role, State


def failing_links(cause: str):
    def fields(status, now):
        peers = set(status.configuration.voter_ids) - {status.node_id}
        return {"peer_errors": dict.fromkeys(peers, PeerErrorModel(cause=cause, message=str(now)))}

    return fields


def hung_follower(status, now):
    is_hung = status.role is not Role.LEADER and status.name == f"{NAME}-2"
    return {"state": State.LAGGING, "impairment": "disk_hung", "facts": None} if is_hung else {}


CASES = {
    "CommitStalled": (lambda _, now: {"commit_stall_seconds": now}, "cannot commit writes"),
    "SlowDisk": (
        lambda status, now: {"sync_seconds": 1 + 1 / now, "facts": status.facts.model_copy(update={"disk": "slow"})},
        f"{NAME}-1 has a slow disk",
    ),
    "CpuThrottled": (lambda _, now: {"cpu_throttled_ratio": 1 - 1 / now}, f"{NAME}-1 is throttled"),
    "ClocksDiffer": (
        lambda status, now: {"clock_skew_seconds": dict.fromkeys(status.peers, -400 - int(now))},
        "is ahead of the majority's",
    ),
    "NameLookupFailed": (failing_links("lookup_failed"), f"{NAME}-1 cannot look up the address of {NAME}-0, {NAME}-2"),
    "PeerUnreachable": (failing_links("unreachable"), f"{NAME}-1 cannot reach {NAME}-0, {NAME}-2"),
    "MembersUnhealthy": (hung_follower, f"{NAME}-2 has a hung disk"),
}


@pytest.mark.parametrize("reason", CASES)
async def test_conditions_name_the_member_and_the_cause(reason: str, monkeypatch: pytest.MonkeyPatch) -> None:
    sim, (fields, words) = await Observed(3, nodes=3).start(), CASES[reason]
    with monkeypatch.context() as patch:
        patch.setattr(sim, "deliver_status", lambda _, status: status.model_copy(update=fields(status, sim.now)))
        await sim.wait(2)
        degraded = dict(sim.condition("Degraded"))
        assert (degraded["status"], degraded["reason"]) == ("True", reason)
        assert words in degraded["message"]
        assert sim.condition("Available")["status"] == str(reason != "CommitStalled")
        await sim.wait(2)
        assert sim.condition("Degraded") == degraded
    await sim.wait(2)
    assert (sim.column("Status"), sim.column("Health")) == ("QuorumHealthy", "AllHealthy")


async def test_conditions_name_a_member_whose_event_loop_is_blocked(monkeypatch: pytest.MonkeyPatch) -> None:
    def deliver(_, status):
        if status.name == f"{NAME}-2":
            return blocked_status(status)
        silent = {peer: one.model_copy(update={"contact_age_seconds": 9.0}) for peer, one in status.peers.items()}
        peers = {peer: silent[peer] if peer.startswith(f"{NAME}-2") else one for peer, one in status.peers.items()}
        return status.model_copy(update={"peers": peers})

    sim = await Observed(3, nodes=3).start()
    monkeypatch.setattr(sim, "deliver_status", deliver)
    await sim.wait(5)
    assert f"{NAME}-2 has a hung disk" in sim.condition("Degraded")["message"]
    assert sim.condition("Available")["status"] == "True"
