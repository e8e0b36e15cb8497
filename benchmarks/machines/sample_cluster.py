"""Runs a cluster with a class from benchmarks/harness/sample_machine.py, and sends commands to it."""

import asyncio
import contextlib
import functools
import json
import pathlib
import sys
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any
from urllib.parse import urlsplit

from benchmarks.harness import load_generators
from benchmarks.harness.clusters import DATA, NAMES
from benchmarks.harness.load_generators import Load, LoadFailed
from benchmarks.harness.request_formats import VALUE, Case
from tests.support.process_cluster import MemberProcess, ProcessCluster, cluster

from oarlock.cluster.versions import EXECUTES_SINCE

SAMPLE = pathlib.Path(__file__).parents[1] / "harness/sample_machine.py"
COMMANDS = Case("Commands", 64)
FILL_ROWS = 500  # the rows that one fill command adds

# Each value starts with the start time of the load and a counter. A command that stored an equal value would change
# nothing, so it would be cheaper than a put.
PUT_SCRIPT = f"""
local n, run = 0, os.time() % 100000
request = function()
  n = n + 1
  local value = string.format("%05d%07d{VALUE[12:]}", run, n)
  local body = '{{"key":"row' .. n % {COMMANDS.keys} .. '","value":"' .. value .. '"}}'
  return wrk.format("POST", "/v1/commands/put", nil, body)
end
"""

Send = Callable[..., Awaitable[Any]]
"""Sends a command, given its name and its named arguments, and returns its result. The name may have a query string."""


@contextlib.asynccontextmanager
async def sample_cluster(class_name: str) -> AsyncIterator[ProcessCluster]:
    """Runs three members, and waits until the leader executes the commands."""
    DATA.mkdir(parents=True, exist_ok=True)
    options = ("--machine", f"{SAMPLE}:{class_name}", "--max-connections", "2000")
    python = ["env", "OARLOCK_QUERY_TIMEOUT=60", sys.executable]
    with tempfile.TemporaryDirectory(dir=DATA) as root:
        async with cluster(pathlib.Path(root), *NAMES[:3], options=options, python=python) as running:
            async with asyncio.timeout(60):
                for name in running.members:
                    while (await running.status(name))["cluster_version"] < EXECUTES_SINCE:  # noqa: ASYNC110
                        await asyncio.sleep(0.1)
            yield running


async def roles(running: ProcessCluster) -> tuple[MemberProcess, list[MemberProcess]]:
    """Returns the leader and the followers."""
    leader = await running.leader()
    return running.members[leader], [member for name, member in running.members.items() if name != leader]


def wrk_load(member: MemberProcess, script: str = PUT_SCRIPT) -> Load:
    return functools.partial(load_generators.http, member.client_url, script, COMMANDS)


@contextlib.asynccontextmanager
async def connection(member: MemberProcess) -> AsyncIterator[Send]:
    """Opens one connection for commands. An HTTP client library would add about a millisecond to each request."""
    url = urlsplit(member.client_url)
    reader, writer = await asyncio.open_connection(url.hostname, url.port)

    async def send(name: str, /, **arguments: Any) -> Any:
        body = json.dumps(arguments)
        writer.write(
            f"POST /v1/commands/{name} HTTP/1.1\r\nhost: m\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode()
        )
        headers = await reader.readuntil(b"\r\n\r\n")
        response = await reader.readexactly(int(headers.lower().partition(b"content-length:")[2].split()[0]))
        if headers.split()[1] != b"200":
            raise LoadFailed(f"the command {name} failed: {response.decode()}")
        return json.loads(response)["result"]

    with contextlib.closing(writer):
        yield send


async def fill(member: MemberProcess, rows: int, **arguments: str) -> None:
    async with connection(member) as send:
        for start in range(0, rows, FILL_ROWS):
            await send("fill", start=start, count=min(FILL_ROWS, rows - start), **arguments)
