"""Rule 30: callers that choose the same idempotency keys never hold one lock, while members and holders pause."""

import asyncio
import json
import random
import time
from typing import NamedTuple

import pytest
from tests.support.load.http_client import LoadClient, Lost, NotSent
from tests.support.load.linearizability import ILLEGAL, Decision, Operation, linearizable
from tests.support.process_cluster import cluster, pause, resume

from oarlock.cluster.versions import PRIVATE_IDEMPOTENCY_KEYS_SINCE

ATTEMPT_SECONDS = 0.5
PAUSE_SECONDS = 2.5  # This is long enough for an election.


class LockCall(NamedTuple):
    acquires: bool
    worker: int
    token: int


def step(state, call):
    """The state is the holder, if any, and the highest fencing token."""
    holder, token = state
    if call.acquires:
        return (call.worker, call.token) if holder is None and call.token > token else ILLEGAL
    return (None, token) if state == (call.worker, call.token) else ILLEGAL


class Run:
    def __init__(self, members):
        self.members, self.rng = members, random.Random(1)
        self.history = []
        self.job = self.retries = self.collisions = 0
        self.is_stopping = False

    async def create_tokens(self, name):
        """Returns two tokens of one caller, as during a rotation."""
        url = f"{self.members.members['a'].peer_url}/admin/tokens"
        bodies = [{"name": one, "read": [""], "write": [""]} for one in (name, f"{name}__2")]
        return [(await self.members.http.post(url, json=body)).raise_for_status().json()["token"] for body in bodies]

    async def call(self, http, tokens, key, method, path, body=b"", headers=None):
        """Repeats a request until its outcome is known, each time with any member and either token."""
        while True:
            url = self.rng.choice(list(self.members.members.values())).client_url
            sent = {"authorization": f"Bearer {self.rng.choice(tokens)}", "idempotency-key": key, **(headers or {})}
            try:
                response = await http.request(method, url + path, body, sent)
                if response.status_code < 500:
                    return response
            except Lost, NotSent:
                pass
            self.retries += 1
            await asyncio.sleep(0.02)

    async def work(self, worker, tokens):
        """Returns the number of the worker's acknowledged puts, and the last version of its key."""
        job = puts = version = 0
        async with LoadClient(ATTEMPT_SECONDS) as http:
            while not self.is_stopping:
                self.collisions += self.job > job
                job = self.job = max(self.job, job + 1)
                began_at, body = time.monotonic(), json.dumps({"ttl_seconds": 600}).encode()
                response = await self.call(http, tokens, f"lock-{job}", "POST", "/v1/locks/job", body)
                assert response.status_code in (201, 409), response.text
                if response.status_code == 201:
                    token = response.json()["token"]
                    self.history.append(Operation(began_at, time.monotonic(), LockCall(True, worker, token)))
                    await asyncio.sleep(self.rng.choice((0.0, 0.05, 0.2)))
                    began_at, condition = time.monotonic(), {"if-match": f'"{token}"'}
                    await self.call(http, tokens, f"unlock-{job}", "DELETE", "/v1/locks/job", b"", condition)
                    self.history.append(Operation(began_at, time.monotonic(), LockCall(False, worker, token)))
                response = await self.call(http, tokens, f"put-{job}", "PUT", f"/v1/kv/{worker}")
                puts, version = puts + 1, response.json().get("version")
                await asyncio.sleep(self.rng.uniform(0.0, 0.05))
        return puts, version

    async def run(self, callers, pauses):
        async with asyncio.timeout(30):
            while (await self.members.status("a"))["cluster_version"] < PRIVATE_IDEMPOTENCY_KEYS_SINCE:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        tokens = {name: await self.create_tokens(name) for name in set(callers)}
        switch = f"{self.members.members['a'].peer_url}/admin/access"
        (await self.members.http.post(switch, json={"enabled": True})).raise_for_status()
        async with asyncio.TaskGroup() as tasks:
            workers = [tasks.create_task(self.work(worker, tokens[name])) for worker, name in enumerate(callers)]
            await asyncio.sleep(2)
            for number in range(pauses):
                leader = await self.members.leader()
                name = self.rng.choice(sorted(self.members.members.keys() - {leader})) if number % 2 else leader
                pause(self.members.members[name])
                await asyncio.sleep(PAUSE_SECONDS)
                resume(self.members.members[name])
                await asyncio.sleep(1.5)
            self.is_stopping = True
        return [worker.result() for worker in workers]


@pytest.mark.timeout(400)
@pytest.mark.parametrize("pauses", [3, pytest.param(60, marks=pytest.mark.long)])
async def test_callers_with_colliding_keys_never_hold_one_lock(tmp_path, pauses):
    async with cluster(tmp_path, "a", "b", "c") as members:
        run = Run(members)
        counts = await run.run(["alice", "bob", "carol", "dave"], pauses)
    print(f"{len(run.history) // 2} holders, {run.collisions} shared keys, {run.retries} retries")
    assert linearizable(run.history, step, (None, 0)) == Decision.YES
    assert [puts for puts, _ in counts] == [version for _, version in counts], "a retry was applied twice"
    assert min(len(run.history), run.collisions, run.retries) >= 10


async def test_checker_finds_two_holders_that_share_a_credential(tmp_path):
    async with cluster(tmp_path, "a") as members:
        run = Run(members)
        await run.run(["shared"] * 4, pauses=0)
    assert linearizable(run.history, step, (None, 0)) == Decision.NO
