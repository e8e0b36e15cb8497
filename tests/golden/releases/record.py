"""Records what a release stores: `python -m tests.golden.releases.record COMMIT...`.

Run this once for each release, and never edit its archive. `COMMIT.tar.xz` has these entries for the key-value store,
and for a custom state machine if the release supports one:

    KIND/crashed/     a data directory after `kill -9`, whose log was never snapshotted
    KIND/stopped/     the same directory after two snapshots, more writes and a clean stop
    KIND/backup       a backup of the stopped state
    KIND/*.json       requests with the responses that the release gave for that state

`tests/integration/cluster/test_recorded_data.py` opens them. The recording needs GNU tar and `fallocate`.
"""

import asyncio
import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import httpx
from tests.support import releases
from tests.support.process_cluster import ProcessCluster, cluster

HERE = Path(__file__).parent
LEDGER = releases.ROOT / "tests/integration/support/ledger.py"
NAME = "m1"
DAY_SECONDS = 86_400
MIB = 1 << 20
PADDING_MIB = 17  # A release compresses only a snapshot that is larger than a log segment.


class Recorder:
    """Sends requests to the release, and keeps those whose responses every later release must repeat."""

    def __init__(self, running: ProcessCluster, version: int) -> None:
        self.member, self.http, self.version = running.members[NAME], running.http, version
        self.retries: list[dict[str, Any]] = []

    async def send(self, method: str, path: str, body: str = "", key: str = "") -> httpx.Response:
        headers = {"content-type": "application/json"} | ({"idempotency-key": key} if key else {})
        response = await self.http.request(method, self.member.client_url + path, content=body, headers=headers)
        if key:
            self.retries.append({"request": [method, path, body, key], "response": response.json()})
        return response.raise_for_status()

    async def admin(self, path: str, body: object = None) -> None:
        (await self.http.post(f"{self.member.peer_url}/admin/{path}", json=body)).raise_for_status()

    async def save(self, file: Path, reads: list[str]) -> None:
        responses = {path: (await self.send("GET", path)).json() for path in reads}
        listed = await self.http.get(f"{self.member.peer_url}/admin/tokens")
        tokens = listed.json() if self.version >= 2 else {}
        await asyncio.to_thread(
            file.write_text, json.dumps({"reads": responses, "retries": self.retries, "tokens": tokens}, indent=1)
        )


async def write_keys(recorder: Recorder, name: str) -> list[str]:
    """Returns the reads that describe the store."""
    send = recorder.send
    await send("PUT", f"/v1/kv/{name}/large", "0123456789" * 2_000)
    await send("PUT", f"/v1/kv/{name}/deleted", "gone")
    await send("DELETE", f"/v1/kv/{name}/deleted")
    for value in ("first", "zwölf"):
        await send("PUT", f"/v1/kv/{name}/replaced", value, key=f"{name}-{value[0]}")
    reads = ["/v1/kv?prefix="]
    if recorder.version >= 2:
        lease = (await send("POST", "/v1/leases", json.dumps({"ttl_seconds": DAY_SECONDS}))).json()["lease"]
        await send("PUT", f"/v1/kv/{name}/leased?lease={lease}", "leased")
        puts = [{"put": f"{name}/txn/{number}", "value": "v"} for number in range(2)]
        await send("POST", "/v1/txn", json.dumps({"then": puts}), key=f"{name}-txn")
        await send("POST", f"/v1/locks/{name}", json.dumps({"ttl_seconds": DAY_SECONDS}))
        await recorder.admin("tokens", {"name": name, "read": [f"{name}/"]})
        reads += [f"/v1/locks/{name}"]
    return reads


async def write_accounts(recorder: Recorder, name: str) -> list[str]:
    """Returns the reads that describe the state machine."""
    for number, who in enumerate(("ann", name, "ann")):
        await recorder.send("POST", "/v1/commands/deposit", json.dumps({"who": who, "amount": 7}), f"{name}-{number}")
    return [f"/v1/queries/show?who={who}" for who in ("ann", name)]


async def record(
    output: Path, python: list[str], options: list[str], write: Callable[[Recorder, str], Awaitable[list[str]]]
) -> None:
    with tempfile.TemporaryDirectory() as root:
        async with cluster(Path(root), NAME, options=options, python=python) as running:
            member = running.members[NAME]
            await asyncio.to_thread(output.mkdir, parents=True)
            await asyncio.sleep(3)  # The release activates its versions.
            recorder = Recorder(running, (await running.status(NAME))["cluster_version"])
            await recorder.save(output / "crashed.json", await write(recorder, "early"))
            member.kill()
            assert not list(member.directory.glob("snapshots/*")), "the log must not have been snapshotted"
            shutil.copytree(member.directory, output / "crashed")
            member.start()
            await running.participating(NAME)
            padding = [f"/v1/kv/padding/{number}" for number in range(0 if options else PADDING_MIB)]
            for path in padding:
                await recorder.send("PUT", path, "\0" * MIB)
            await recorder.admin("snapshot")
            for path in padding:
                await recorder.send("DELETE", path)
            await write(recorder, "middle")
            await recorder.admin("snapshot")
            reads = await write(recorder, "late")
            await asyncio.sleep(5)  # The release compresses its older snapshot.
            await recorder.save(output / "stopped.json", reads)
            assert member.stop() == 0
            shutil.copytree(member.directory, output / "stopped")
            member.start()
            await running.participating(NAME)
            await recorder.admin("snapshot")
            (output / "backup").write_bytes((await recorder.send("GET", "/v1/snapshot")).content)


async def record_release(commit: str) -> None:
    with tempfile.TemporaryDirectory() as temporary:
        sources, output = Path(temporary, "sources"), Path(temporary, "output")
        python = releases.python(commit, sources)
        await record(output / "store", python, [], write_keys)
        if (sources / "node/oarlock/typed").exists():
            await record(output / "machine", python, ["--machine", f"{LEDGER}:Original"], write_accounts)
        pack(output, HERE / f"{commit}.tar.xz")


def pack(directory: Path, archive: Path) -> None:
    """Leaves out the ballast, and stores the preallocated space of the log and the padding as holes."""
    for file in [path for path in directory.rglob("*") if path.is_file() and path.stat().st_size]:
        subprocess.run(["fallocate", "--dig-holes", file], check=True)
    options = ["--sparse", "--exclude=ballast", "--owner=0", "--group=0", "--numeric-owner", "--sort=name"]
    subprocess.run(["tar", "-cJf", archive, *options, "-C", directory, "."], check=True)


if __name__ == "__main__":
    for released in sys.argv[1:]:
        asyncio.run(record_release(released))
