"""The operator's passes over real members: each act that it knows is done to them, and nothing is lost."""

import pathlib
from collections.abc import Awaitable, Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from tests.integration.support.operator_harness import NAME, town
from tests.operator.fake import admin_api
from tests.operator.fake.admin_api import FakeMembers
from tests.operator.fake.api_server import token_of
from tests.operator.fake.cluster import OpenSim, Sim

from oarlock.wire.admin_models import (
    BootstrapRequest,
    ConfigurationRequest,
    DrainRequest,
    MemberModel,
    ResetRequest,
    Role,
    TransferRequest,
)
from oarlock_operator import names
from oarlock_operator.admin_client import MemberClient, MemberError
from oarlock_operator.state.observed import Endpoint


async def refusals(sim: Sim, members: MemberClient) -> dict[str, tuple[str, int]]:
    """Code and status of what members refuse, when the second of three has lost its data."""
    token, refused = token_of(sim), {}
    endpoints = [Endpoint(sim.address(names.pod(NAME, ordinal)), token) for ordinal in range(3)]
    statuses = [await members.status(one) for one in endpoints]
    leader = next(one for one in (0, 2) if statuses[one].role is Role.LEADER)
    follower, configuration = 2 - leader, statuses[leader].configuration
    assert configuration is not None
    voters, version = configuration.voters, configuration.id
    lost = next(m for m in voters if names.ordinal_of_member(NAME, m.id) == 1)
    newcomer = lost.model_copy(update={"id": statuses[1].node_id})
    beside = [newcomer.model_copy(update={"promote": True})]
    instead = [*(m for m in voters if m != lost), newcomer]
    nobody, bootstrap = f"{NAME}-9-0123456789abcdef", BootstrapRequest(request_id="other", cluster_id="other")

    def change(who: int, *, learners: Sequence[MemberModel] = (), **fields: Any) -> Awaitable[object]:
        wanted = {"voters": voters, "if_config": version, **fields}
        return members.configure(endpoints[who], ConfigurationRequest(learners=list(learners), **wanted))

    calls = {
        "a wrong token": members.status(replace(endpoints[leader], token="wrong")),
        "a cluster in a cluster": members.bootstrap(endpoints[2], bootstrap),
        "a change of another configuration": change(leader, if_config="1.1"),
        "a change asked of a follower": change(follower),
        "two voters at one address": change(leader, learners=beside),
        "a voter that has not caught up": change(leader, voters=instead),
        "a transfer asked of a follower": members.transfer(endpoints[follower], TransferRequest(target=nobody)),
        "a transfer to nobody": members.transfer(endpoints[leader], TransferRequest(target=nobody)),
        "a drain of a different node ID": members.drain(endpoints[leader], DrainRequest(node_id=nobody)),
        "a reset of another": members.reset(endpoints[leader], ResetRequest(request_id="a", node_id=nobody)),
        "a reset of a member": members.reset(
            endpoints[leader], ResetRequest(request_id="b", node_id=statuses[leader].node_id)
        ),
    }
    for what, call in calls.items():
        try:
            await call
        except MemberError as error:
            refused[what] = (error.code, error.status)
        else:
            refused[what] = ("taken", 200)
    return refused


async def refusals_of_the_model(monkeypatch: pytest.MonkeyPatch) -> dict[str, tuple[str, int]]:
    """What the operator's scenarios are told with: one that takes more would hide bugs from them."""
    model = OpenSim(3)
    await model.run(30)
    model.empty_disk(1)
    model.settle()
    # Other tests run the oracles.
    asked = (
        "check_membership_request",
        "check_bootstrap",
        "check_membership_change",
        "check_transfer",
        "check_reset",
        "check_drain",
    )
    unjudged = SimpleNamespace(**dict.fromkeys(asked, lambda *_, **__: None))
    with monkeypatch.context() as here:
        members = FakeMembers(model)
        here.setattr(admin_api, "oracles", unjudged)
        return await refusals(model, members)  # type: ignore[arg-type]  # it has the same calls


@pytest.mark.slow
@pytest.mark.timeout(600)
async def test_operator_bootstraps_repairs_and_scales_a_cluster_of_real_members(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with town(tmp_path, monkeypatch, 3) as sim:
        await sim.until(sim.settled)
        url = f"http://{sim.address(names.pod(NAME, 0))}:{names.CLIENT_PORT}/v1/kv/a"
        assert (await sim.http.put(url, content=b"kept")).is_success

        before = (await sim.status(1)).node_id
        await sim.wipe(1)
        assert await refusals(sim, sim.members) == await refusals_of_the_model(monkeypatch)
        await sim.turn()
        await sim.until(sim.settled)
        configuration = (await sim.leader()).configuration
        assert configuration is not None
        assert len(configuration.voters) == 3
        assert before in configuration.tombstones

        sim.annotate(names.SNAPSHOT_ANNOTATION, "now")
        await sim.until(lambda: sim.objects[(names.KIND, NAME)]["status"].get("snapshotNow") == "now")
        sim.edit(image="a:2")
        await sim.until(sim.settled)
        assert {pod["spec"]["containers"][0]["image"] for pod in sim.started_pods()} == {"a:2"}

        sim.scale(2)
        await sim.until(sim.settled)
        sim.scale(3)  # the volume of the member that left is there still
        await sim.until(sim.settled)

        assert (await sim.http.get(url)).content == b"kept"
        acts = {"Bootstrap", "Note", "Configure", "RemovePod", "Transfer", "TakeSnapshot", "Reset", "StartDrain"}
        assert acts - sim.done() == set()
