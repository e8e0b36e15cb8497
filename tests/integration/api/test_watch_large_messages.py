"""Large watch messages over real sockets, to clients that read at different times."""

import json
import pathlib
from contextlib import AsyncExitStack

from tests.support.process_cluster import cluster

from oarlock.api.transport.http1.response_writer import KERNEL_BUFFER_BYTES


async def test_watchers_that_stall_in_different_messages_receive_their_own(tmp_path: pathlib.Path) -> None:
    """Each value is far larger than the socket buffers, and no client reads before all values are written."""
    values = {key: key[-1] * (16 * KERNEL_BUFFER_BYTES) for key in ("a/1", "b/2", "a/3", "b/4")}
    async with cluster(tmp_path, "a") as running, AsyncExitStack() as stack:
        url, headers = running.members["a"].client_url, {"accept": "application/x-ndjson"}
        while (await running.status("a"))["cluster_version"] < 2:
            await running.http.get(f"{url}/v1/kv/absent")
        streams = {
            prefix: await stack.enter_async_context(
                running.http.stream("GET", f"{url}/v1/watch", params={"prefix": prefix}, headers=headers, timeout=60)
            )
            for prefix in ("b/", "a/", "")
        }
        for key, value in values.items():
            assert (await running.http.put(f"{url}/v1/kv/{key}", content=value)).status_code == 201
        for prefix, stream in streams.items():
            wanted, found = [key for key in values if key.startswith(prefix)], []
            async for line in stream.aiter_lines():
                events = json.loads(line).get("events", ()) if line else ()
                found += [(event["key"], event["value"] == values[event["key"]]) for event in events]
                if len(found) >= len(wanted):
                    break
            assert found == [(key, True) for key in wanted]
