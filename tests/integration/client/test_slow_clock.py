"""Real members accept the writes of a client whose clock is behind theirs. Rule 30 (idempotency records)."""

import asyncio
import time

from tests.support.process_cluster import cluster

from oarlock.cli.command_client import CommandClient
from oarlock.client import AsyncClient, Client, retries, uuid7


async def test_clients_correct_their_own_keys_but_not_the_users(tmp_path, monkeypatch):
    def write(url):
        with Client(url, timeout=120) as client:
            client.put("key", "sync")
        with CommandClient(url) as command_line:
            response = command_line.write("PUT", "/v1/kv/key", b"user", headers={"idempotency-key": uuid7()})
            assert response.json()["code"] == "idempotency_expired"

    async with cluster(tmp_path, "m1") as members:
        url, true_ns = members.members["m1"].client_url, time.time_ns
        monkeypatch.setattr(time, "time_ns", lambda: true_ns() - 360 * 10**9)
        for name in ("PROMPT_SECONDS", "ATTEMPT_SECONDS"):  # The result must not depend on the host's load.
            monkeypatch.setattr(retries, name, 60)
        await asyncio.to_thread(write, url)
        async with AsyncClient(url, timeout=120) as client:
            await asyncio.gather(*(client.put("key", "async") for _ in range(5)))
            assert (await client.get("key")).version == 6
