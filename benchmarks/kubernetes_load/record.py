"""Records the requests that a real kube-apiserver sends to etcd. It requires Go, and takes about three minutes.

    python -m benchmarks.kubernetes_load.record    performs actions.yaml, and rewrites recording.json

The recording has the requests for Pods, nodes, node leases, events and compaction. Other resources are only counted.
"""

import asyncio
import json
import pathlib
import re
import tempfile
from collections.abc import Sequence
from typing import Any

import httpx
import yaml
from benchmarks.kubernetes_load.model import RECORDING
from benchmarks.kubernetes_load.proxy import Call, recording_proxy
from tests.etcd import real_etcd
from tests.etcd.kubernetes.control_plane import api_server, client_of

OTHER_RESOURCE = re.compile(r"key=/registry/(?!(pods|minions|leases|events)\b)")
SETTLE_SECONDS = 0.5  # The watch cache must have seen an action before the next one starts.
COMPACTION_SECONDS = 60
IDLE_SECONDS = 140  # This covers two compaction intervals, and the longest interval between counts of the objects.


def relevant(calls: Sequence[Call]) -> list[Call]:
    return [call for call in calls if not OTHER_RESOURCE.search(call.shape)]


def distinct_shapes(calls: Sequence[Call]) -> list[str]:
    return sorted({call.shape for call in relevant(calls)})


async def perform_actions(client: httpx.AsyncClient, calls: list[Call]) -> dict[str, list[dict[str, Any]]]:
    recorded, previous = {}, dict[str, Any]()
    for name, action in yaml.safe_load(RECORDING.with_name("actions.yaml").read_text()).items():
        method, path = action["request"].split()
        body = previous | action["body"] if method == "PUT" else action.get("body")
        headers = {"Content-Type": "application/strategic-merge-patch+json"} if method == "PATCH" else {}
        calls.clear()
        previous = (await client.request(method, path, json=body, headers=headers)).raise_for_status().json()
        recorded[name] = [{"shape": call.shape, "value_bytes": call.value_bytes} for call in relevant(calls)]
        await asyncio.sleep(SETTLE_SECONDS)
    return recorded


async def record(root: pathlib.Path) -> dict[str, Any]:
    with real_etcd.running(root / "etcd") as etcd, recording_proxy(etcd.endpoint) as (url, calls):
        flags = [f"--etcd-servers={url}", f"--etcd-compaction-interval={COMPACTION_SECONDS}s"]
        async with api_server(root, flags) as server, client_of(server) as client:
            await asyncio.sleep(5)
            watches = [call for call in calls if call.shape.startswith("Watch(create_request(key=/registry/")]
            recording = {
                "version": (await client.get("/version")).json()["gitVersion"],
                "watched_resources": len({call.shape for call in watches}),
                "watch_connections": len({call.connection for call in watches}),
                "start": distinct_shapes(calls),
            }
            recording["actions"] = await perform_actions(client, calls)
            calls.clear()
            await asyncio.sleep(IDLE_SECONDS)
            return recording | {"idle": distinct_shapes(calls), "idle_requests": len(calls)}


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        result = asyncio.run(record(pathlib.Path(directory)))
    RECORDING.write_text(json.dumps(result, indent=1) + "\n")
