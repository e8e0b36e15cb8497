"""Runs kube-apiserver on Oarlock for an hour, and requires that the members' memory and disk use level off.

The members keep all history, so only kube-apiserver's compaction, every five minutes by default, frees space. The load
writes about 570 MiB, which makes each member take a snapshot and truncate its log about every seven minutes.

The host must be idle. A member delays its next snapshot after a slow one, so its log can grow on a busy host.
"""

import asyncio
import base64
import itertools
import json
import os
import time
from pathlib import Path

import httpx
import pytest
from tests.etcd.kubernetes import resource_use
from tests.etcd.kubernetes.control_plane import CONFIG_MAPS, MEMBERS, api_server, client_of, config_map, oarlock_store
from tests.etcd.kubernetes.resource_use import Sample

SECONDS = 3600
SAMPLES = 720
UPDATED_OBJECTS = 50
UPDATES_PER_ROUND = 4
WRITES_PER_ROUND = UPDATES_PER_ROUND + 3
ROUND_SECONDS = 2
VALUE_BYTES = 80 << 10
EVENTS = "/api/v1/namespaces/default/events"
EVENT_TTL = "--event-ttl=5m"  # With the default of one hour, no lease would expire during the run.


@pytest.mark.timeout(SECONDS + 600)
async def test_memory_and_disk_use_level_off_within_an_hour(tmp_path: Path) -> None:
    samples = await _soak(tmp_path, SECONDS, SAMPLES)
    assert {name: resource_use.still_growing(series) for name, series in samples.items()} == {n: [] for n in MEMBERS}


async def test_the_state_file_is_reported_as_growing_without_compaction(tmp_path: Path) -> None:
    samples = await _soak(tmp_path, 90, 45, "--etcd-compaction-interval=0")
    assert all("state file" in resource_use.still_growing(series) for series in samples.values())


async def _soak(root: Path, seconds: float, count: int, *flags: str) -> dict[str, list[Sample]]:
    """Returns `count` samples of each member, and also writes them to samples.jsonl while it runs."""
    samples: dict[str, list[Sample]] = {name: [] for name in MEMBERS}
    failures: list[str] = []
    async with (
        oarlock_store(root) as store,
        api_server(root, [*store.flags, EVENT_TTL, *flags]) as server,
        client_of(server) as client,
        asyncio.TaskGroup() as tasks,
    ):
        load, started = tasks.create_task(_load(client, failures)), time.monotonic()
        with (root / "samples.jsonl").open("w", buffering=1) as record:
            for number in range(1, count + 1):
                await asyncio.sleep(started + seconds * number / count - time.monotonic())
                for name, member in store.cluster.members.items():
                    samples[name].append(sample := resource_use.sample(member))
                    print(
                        json.dumps({"seconds": round(time.monotonic() - started), "member": name, **sample}),
                        file=record,
                    )
        load.cancel()
        revision = (await client.get(CONFIG_MAPS, params={"limit": 1})).json()["metadata"]["resourceVersion"]
        print(f"\nThe store reached revision {revision}.")
        print("For each third of the run, these are the 90th percentile of memory use and the mean sizes on disk:")
        print(*(f"{name}: {resource_use.describe(series)}" for name, series in samples.items()), sep="\n")
        print(f"{len(failures)} rounds failed.", *failures, sep="\n")
        rounds = seconds / ROUND_SECONDS
        assert int(revision) > rounds * WRITES_PER_ROUND * 0.95, "too little of the load was applied"
        assert len(failures) <= rounds / 100
        assert store.cluster.complaints() == []
    return samples


async def _load(client: httpx.AsyncClient, failures: list[str]) -> None:
    """Runs rounds at a fixed rate. A round can fail if a busy host causes an election, and it is not repeated."""
    for number in range(UPDATED_OBJECTS):
        (await client.post(CONFIG_MAPS, json=config_map(f"updated-{number}", ""))).raise_for_status()
    started = time.monotonic()
    for number in itertools.count():
        await asyncio.sleep(started + number * ROUND_SECONDS - time.monotonic())
        try:
            await _round(client, number)
        except httpx.HTTPStatusError as error:
            failures.append(f"round {number}: {error.response.text}")


async def _round(client: httpx.AsyncClient, number: int) -> None:
    """Updates large objects, creates and deletes an object with a new name, and creates an Event, which has a lease."""
    for update in range(number * UPDATES_PER_ROUND, (number + 1) * UPDATES_PER_ROUND):
        name, value = f"updated-{update % UPDATED_OBJECTS}", base64.b64encode(os.urandom(VALUE_BYTES * 3 // 4)).decode()
        (await client.put(f"{CONFIG_MAPS}/{name}", json=config_map(name, value))).raise_for_status()
    name = f"temporary-{number}"
    event = {"metadata": {"name": name}, "involvedObject": {"kind": "ConfigMap", "namespace": "default", "name": name}}
    (await client.post(CONFIG_MAPS, json=config_map(name, "value"))).raise_for_status()
    (await client.post(EVENTS, json=event)).raise_for_status()
    (await client.get(CONFIG_MAPS, params={"fieldSelector": f"metadata.name={name}"})).raise_for_status()
    (await client.delete(f"{CONFIG_MAPS}/{name}")).raise_for_status()
