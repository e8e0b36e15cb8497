"""Members on machines that allow little: few open files, addresses and threads. What is refused is told, and the member
goes on."""

import asyncio
import contextlib
import os
import pathlib
import resource
import socket
import threading

import httpx
import pytest
from tests.support.process_cluster import MemberProcess, ProcessCluster, cluster

from oarlock.api.server import bind
from oarlock.cli.output import CommandError
from oarlock.cli.serve.preflight import start_threads

OPEN_FILES = 256
CLIENTS = 300


def started(made: ProcessCluster, name: str, *wrapper: str) -> MemberProcess:
    member = made.members[name] = MemberProcess(name, made.root, made.token_file, made.options)
    member.start(*wrapper)
    return member


def one_connection() -> httpx.AsyncClient:
    return httpx.AsyncClient(trust_env=False, timeout=30, limits=httpx.Limits(max_connections=1))


async def bootstrapped(made: ProcessCluster, name: str) -> None:
    await made.answering(name)
    body = {"request_id": "begin", "cluster_id": "test"}
    assert (await made.http.post(f"{made.members[name].peer_url}/admin/bootstrap", json=body)).status_code == 200
    await made.ready(name)


@pytest.mark.long
async def test_idle_clients_leave_files_for_the_log_the_peers_and_the_operator(tmp_path: pathlib.Path) -> None:
    made = ProcessCluster(tmp_path)
    with contextlib.ExitStack() as clients:
        try:
            member = started(made, "a", "prlimit", f"--nofile={OPEN_FILES}")
            await bootstrapped(made, "a")
            event = next(line for line in member.log_lines() if "asked_for" in line)
            assert (event["asked_for"], event["open_files"]) == (4096, OPEN_FILES)
            assert event["max_connections"] < OPEN_FILES < CLIENTS
            for port in member.ports:
                for _ in range(CLIENTS):
                    clients.enter_context(socket.create_connection(("127.0.0.1", port), timeout=10))
            await asyncio.sleep(3)  # A connection counts as idle one second after the member has accepted it.
            response = await made.http.put(f"{member.client_url}/v1/kv/key", content=b"1")
            assert response.status_code == 201, response.text
            assert (await made.http.post(f"{member.peer_url}/admin/snapshot")).status_code == 200
            metrics = (await made.http.get(f"{member.ops_url}/metrics")).text
            closed = 'oarlock_http_connections_rejected_total{port="client",reason="idle_longest"} '
            assert next(float(line.removeprefix(closed)) for line in metrics.splitlines() if line.startswith(closed))
            assert member.process is not None
            assert member.process.poll() is None
            assert made.complaints() == []
            assert not [line for line in member.log_lines() if "housekeeping" in line["event"]]
        finally:
            await made.close()


@pytest.mark.long
async def test_member_without_free_file_descriptors_resumes_when_some_are_available(tmp_path: pathlib.Path) -> None:
    """Whatever wants one meanwhile waits or is tried again: segments of the log, snapshots, housekeeping, clients."""
    value = bytes(1 << 20)
    async with cluster(tmp_path, "a", options=["--snapshot-wal-mib", "4"]) as made, one_connection() as client:
        member = made.members["a"]
        assert member.process is not None
        pid, url = member.process.pid, f"{member.client_url}/v1/kv"
        assert (await client.put(f"{url}/0", content=value)).status_code == 201
        limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        try:
            async with asyncio.timeout(60):
                number = 1  # Even the first put can fail, if the log is still preallocating its next segment.
                while (await client.put(f"{url}/{number}", content=value)).status_code == 201:
                    number += 1  # until the log needs a new segment
            assert any(line["event"] == "open_files_exhausted" for line in member.log_lines())
        finally:
            resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
        await made.ready("a")
        assert (await made.http.put(f"{url}/after", content=value)).status_code == 201
        for acknowledged in range(number):
            assert (await made.http.get(f"{url}/{acknowledged}")).content == value, f"put {acknowledged} was lost"
        assert (await made.http.post(f"{member.peer_url}/admin/snapshot")).status_code == 200
        assert made.complaints() == []


@pytest.mark.long
async def test_exhausted_address_space_stops_only_puts(tmp_path: pathlib.Path) -> None:
    """Rule 5. `ulimit -v` refuses a map as kernels do that have 39 bits of addresses."""
    made = ProcessCluster(tmp_path)
    try:
        member = started(made, "a", "prlimit", f"--as={1800 << 20}")
        await bootstrapped(made, "a")
        event = next(line for line in member.log_lines() if line["event"] == "address_space_small")
        assert event["bytes"] == 256 << 20
        url, value = f"{member.client_url}/v1/kv", os.urandom(1 << 20)
        acknowledged = 0
        async with asyncio.timeout(120):
            while (response := await made.http.put(f"{url}/{acknowledged}", content=value)).status_code == 201:
                acknowledged += 1
        assert (response.status_code, response.json()["code"]) == (507, "out_of_space"), response.text
        assert 100 < acknowledged < 250, "within the eighth that is kept: the member looks once a second"
        assert (await made.http.delete(f"{url}/0")).is_success
        assert (await made.http.get(f"{url}/1")).content == value
        assert member.stop() == 0
        member.start("prlimit", f"--as={1800 << 20}")
        await made.ready("a")
        assert (await made.http.get(f"{url}/0")).status_code == 404
        assert (await made.http.get(f"{url}/{acknowledged - 1}")).content == value
        assert made.complaints() == []
    finally:
        await made.close()


async def test_no_thread_is_needed_after_the_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """The machine may refuse one later; and libuv would abort the process for want of one that looks up a name."""
    await start_threads()
    running = len(os.listdir("/proc/self/task"))
    loop = asyncio.get_running_loop()
    await asyncio.gather(*(asyncio.to_thread(pathlib.Path("/").stat) for _ in range(100)))
    assert await loop.getaddrinfo("localhost", 1)
    assert len(os.listdir("/proc/self/task")) == running

    def refused(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as scarce:
        scarce.setattr(threading.Thread, "start", refused)
        with pytest.raises(CommandError, match=r"cannot start \d+ threads: raise the limit"):
            await start_threads()


def test_client_connections_use_tcp_keepalive() -> None:
    """Its connection is idle for ever otherwise: no packet tells of a machine that lost its power."""
    with bind("127.0.0.1", 0) as listener, socket.create_connection(listener.getsockname()):
        listener.setblocking(True)
        connection, _ = listener.accept()
        with connection:
            assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
            options = (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
            idle, interval, count = (connection.getsockopt(socket.IPPROTO_TCP, option) for option in options)
            assert idle + interval * count <= 120
