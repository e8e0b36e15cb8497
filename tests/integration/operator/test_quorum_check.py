"""Runs the check before an eviction against real members."""

import pathlib
from contextlib import aclosing

import pytest
from tests.integration.support.operator_harness import NAME, town
from tests.operator.controller.support import condition_text, disruptions, progressing
from tests.operator.fake.api_server import token_of
from tests.support.process_cluster import pause, resume

from oarlock_operator import names
from oarlock_operator.state.observed import Endpoint


@pytest.mark.slow
@pytest.mark.timeout(600)
async def test_eviction_waits_for_a_voter_that_stopped_after_the_observation(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with town(tmp_path, monkeypatch, 3) as sim:
        await sim.until(sim.settled)
        before, watch = await sim.leader(), sim.members.watch_new_entry
        async with aclosing(watch(Endpoint(sim.address(before.name), token_of(sim)))) as reports:
            index, after = await anext(reports)
        assert before.last_index < index <= after.applied_index
        assert (after.revision, after.durable_index is None) == (before.revision, False)

        # The update restarts the follower with the higher ordinal first.
        needed = min((one for one in sim.processes.values() if one.name != before.name), key=lambda one: one.name)

        def pause_and_watch(leader: Endpoint):
            monkeypatch.setattr(sim.members, "watch_new_entry", watch)
            pause(needed)
            return watch(leader)

        monkeypatch.setattr(sim.members, "watch_new_entry", pause_and_watch)
        sim.writes.clear()
        sim.edit(image="a:2")
        await sim.until(lambda: bool(disruptions(sim)) or progressing(sim)[1] == "QuorumUnconfirmed")
        assert disruptions(sim) == []
        assert f"confirmed: {needed.name}-" in condition_text(sim, "Progressing")
        url = f"http://{sim.address(before.name)}:{names.CLIENT_PORT}/v1/kv/a"
        assert (await sim.http.put(url, content=b"written")).is_success

        resume(needed)
        await sim.until(lambda: bool(disruptions(sim)))
        assert sim.objects[names.KIND, NAME]["status"]["operation"]["type"] == "RollingUpdate"
