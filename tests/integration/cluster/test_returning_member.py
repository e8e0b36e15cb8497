"""A member returns at a new IP address, while its URL still leads to the old address, as with a DNS cache."""

import asyncio
import pathlib

import pytest
from tests.support.process_cluster import cluster


@pytest.mark.slow
async def test_member_at_a_new_address_finds_a_leader_that_joined_in_its_absence(tmp_path: pathlib.Path) -> None:
    async with cluster(tmp_path, "a", "b", "c", "away", options=["--advertise-ip=127.0.0.1"]) as running:
        away, replaced = running.members["away"], running.members["a"]
        away.stop()

        async def change(**fields: object) -> bool:
            leader = await running.leader()
            configuration = (await running.status(leader))["configuration"]
            body = {"if_config": configuration["id"], "voters": configuration["voters"], **fields}
            url = f"{running.members[leader].peer_url}/admin/configuration"
            return (await running.http.put(url, json=body)).is_success

        async def transfer(name: str) -> bool:
            url = f"{running.members[await running.leader()].peer_url}/admin/transfer"
            await running.http.post(url, json={"target": (await running.status(name))["node_id"]})
            return await running.leader() == name

        async def repeat(step) -> None:
            async with asyncio.timeout(30):
                while not await step():  # noqa: ASYNC110
                    await asyncio.sleep(0.1)

        await repeat(lambda: transfer("b"))
        voters = (await running.status("b"))["configuration"]["voters"]
        (old,) = (voter for voter in voters if voter["peer_url"] == replaced.peer_url)
        await repeat(lambda: change(voters=[voter for voter in voters if voter != old]))
        replaced.kill()
        replaced.wipe()
        replaced.start()
        new = old | {"id": (await running.answering("a"))["node_id"], "promote": True}
        await repeat(lambda: change(learners=[new]))
        await repeat(lambda: transfer("a"))

        away.options = [f"--peer-url={away.peer_url}", "--advertise-ip=127.0.0.2"]
        away.host = "127.0.0.2"
        away.start()
        await running.answering("away")

        async def follows_the_new_leader() -> bool:
            return (await running.status("away"))["leader"] == new["id"]

        await repeat(follows_the_new_leader)
