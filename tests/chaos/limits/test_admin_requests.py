"""Reaches the limits of the admin API's bodies, and of snapshot downloads."""

import asyncio
import base64
import hashlib
import json
import os
import socket
import time

import pytest
from tests.chaos.limits.clients import Http, error_of, statuses
from tests.chaos.limits.limited_cluster import MIB, LimitedCluster, limited_cluster

BODY_BYTES = 64 * 1024
DOWNLOADS = 4
STATE_MIB = 12  # This is more than the socket buffers of a download can hold.


@pytest.mark.limit("JSON body of the admin API")
async def test_largest_admin_bodies() -> None:
    async with limited_cluster() as cluster, cluster.phase("200 admin bodies of 64 KiB at once"):
        headers = f"Authorization: Bearer {cluster.token}", "Content-Type: application/json"

        async def connect() -> Http:
            reader, writer = await asyncio.open_connection("127.0.0.1", cluster.member.ports[1])
            cluster.connections.callback(writer.close)
            return Http(reader, writer)

        def body(name: str, size: int = BODY_BYTES) -> bytes:
            return json.dumps({"name": name, "read": [f"{n:02}" * 700 for n in range(32)]}).encode().ljust(size)

        async def issue_tokens(prefix: str) -> None:
            connections = [await connect() for _ in range(200)]
            for number, connection in enumerate(connections):
                connection.send("POST /admin/tokens", body(f"{prefix}{number}"), *headers)
            assert await statuses(connections) == {201: 200}

        await issue_tokens("first")
        rejected = await (await connect()).request("POST /admin/tokens", body("next", BODY_BYTES + 1), *headers)
        assert error_of(rejected) == (413, "request_too_large")
        assert f"{BODY_BYTES} bytes" in rejected.problem["detail"]
        most_fields = json.dumps({f"{n:x}": 0 for n in range(6300)}, separators=(",", ":")).encode().ljust(BODY_BYTES)
        most_items = json.dumps({"voters": [{}] * 21_800}, separators=(",", ":")).encode().ljust(BODY_BYTES)
        for invalid in (most_fields, most_items):
            rejected = await (await connect()).request("PUT /admin/configuration", invalid, *headers)
            assert (rejected.status, len(rejected.body) < BODY_BYTES) == (400, True)
        await cluster.kill_leader()
        await issue_tokens("second")


class Download:
    """A download with a small receive buffer, so that the member sends only as fast as the test reads."""

    def __init__(self, http: Http, headers: dict[bytes, bytes]) -> None:
        self.http, self.headers, self.started_at = http, headers, time.monotonic()
        self.size, self.received, self.digest = int(headers[b"content-length"]), 0, hashlib.sha256()

    @classmethod
    async def start(cls, cluster: LimitedCluster, port: int) -> Download:
        connection = socket.socket()
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10)
        connection.connect(("127.0.0.1", port))
        http = Http(*await asyncio.open_connection(sock=connection))
        cluster.connections.callback(http.writer.close)
        http.send("GET /v1/snapshot?fresh=true")
        first, *lines = (await http.reader.readuntil(b"\r\n\r\n"))[:-4].split(b"\r\n")
        assert first.split()[1] == b"200"
        return cls(http, dict(line.split(b": ", 1) for line in lines))

    async def read_slowly(self, seconds: float) -> None:
        """Reads 64 KiB per second until the download is `seconds` old."""
        while time.monotonic() < self.started_at + seconds:
            self._add(await self.http.reader.readexactly(16 << 10))
            await asyncio.sleep(0.25)

    async def finish(self) -> bool:
        """Reads the rest, and returns whether the file is complete and intact."""
        while self.received < self.size and (data := await self.http.reader.read(MIB)):
            self._add(data)
        return self.headers[b"repr-digest"] == b"sha-256=:%b:" % base64.b64encode(self.digest.digest())

    def _add(self, data: bytes) -> None:
        self.received += len(data)
        self.digest.update(data)


async def start_all_downloads(cluster: LimitedCluster) -> list[Download]:
    """Reaches the limit on the first follower, which survives the leader."""
    http, follower = await cluster.connect(), cluster.followers[0]
    for number in range(STATE_MIB):
        assert (await http.request(f"PUT /v1/kv/{number}", os.urandom(MIB))).status == 201
    downloads = [await Download.start(cluster, follower.ports[0]) for _ in range(DOWNLOADS)]
    rejected = await (await cluster.connect(member=follower)).request("GET /v1/snapshot?fresh=false")
    assert error_of(rejected) == (429, "overloaded")
    assert f"{DOWNLOADS} clients are already downloading" in rejected.problem["detail"]
    await cluster.kill_leader()
    assert await cluster.metric("oarlock_snapshot_readers", follower) == DOWNLOADS
    return downloads


@pytest.mark.limit("Snapshot downloads")
async def test_most_snapshot_downloads() -> None:
    async with limited_cluster() as cluster, cluster.phase("4 snapshot downloads"):
        port = cluster.followers[0].ports[0]
        assert [await download.finish() for download in await start_all_downloads(cluster)] == [True] * DOWNLOADS
        assert await (await Download.start(cluster, port)).finish()


@pytest.mark.long
@pytest.mark.limit("Snapshot downloads")
async def test_slowest_snapshot_downloads() -> None:
    """The status has been sent when the time ends, so the only possible error is an incomplete response."""

    async def completes(download: Download, spare_seconds: float) -> bool:
        await download.read_slowly(60 + download.size / MIB - spare_seconds)
        return await download.finish()

    async with limited_cluster() as cluster, cluster.phase("4 snapshot downloads for 72 s"):
        follower = cluster.followers[0]
        downloads = await start_all_downloads(cluster)
        assert await asyncio.gather(*map(completes, downloads, (4, 4, -2, -2), strict=False)) == [
            True,
            True,
            False,
            False,
        ]
        assert await cluster.metric("oarlock_snapshot_readers", follower) == 0
