"""Runs an Oarlock member for each launcher process (launcher.py), and counts the calls that the members serve.

A member receives its launcher's signals. SIGKILL and SIGSTOP cannot be forwarded, so the supervisor kills a member
whose launcher has disconnected, and suspends a member while its launcher is suspended. No member outlives
`supervising`.
"""

import asyncio
import contextlib
import json
import re
import shlex
import signal
import socket
import struct
import sys
import tempfile
import traceback
from collections import Counter
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
from tests.etcd.suites import etcd_flags, launcher
from tests.support.process_cluster import MemberProcess, ProcessCluster

READY = "ready to serve client requests"  # etcd's test framework waits for this text.
POLL_SECONDS = 0.03
# Some of etcd's tests allow five seconds for up to five election timeouts. A much shorter timeout would cause needless
# elections on a busy host.
ELECTION_TIMEOUT_MS = 700
OPS_PORT_OFFSET = 5000  # from the client port

_ENDED_CALLS = re.compile(r'^oarlock_etcd_calls_total\{.*method="[^"]*/(\w+)".* (\S+)$', re.MULTILINE)
_OPEN_WATCHES = re.compile(r"^oarlock_watchers (\S+)$", re.MULTILINE)


@dataclass(kw_only=True)
class LaunchedMember(MemberProcess):
    data: Path
    own_calls: int = 0  # the supervisor's readiness checks

    @property
    def directory(self) -> Path:
        return self.data


class LaunchedCluster(ProcessCluster):
    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.bootstrapped = asyncio.Event()


class Supervisor:
    def __init__(self, root: Path, socket_path: Path) -> None:
        self.starts = 0
        self.calls: Counter[str] = Counter()  # by method, counted when a member is told to stop
        self.errors: list[str] = []  # of the supervisor itself
        self.tasks: set[asyncio.Task[None]] = set()
        self.clusters: dict[str, LaunchedCluster] = {}  # by --initial-cluster
        self._root, self._socket_path = root, socket_path

    def install_launcher(self, path: Path) -> None:
        """The script contains the socket's path, because etcd's e2e framework does not pass its environment on."""
        command = shlex.join([sys.executable, "-I", "-S", launcher.__file__, str(self._socket_path)])
        path.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        path.chmod(0o755)

    def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.tasks.add(asyncio.create_task(self._serve(reader, writer)))

    def logs(self) -> list[Path]:
        return sorted(self._root.glob("cluster-*/*.log"))

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await self._run_member(reader, writer)
        except Exception:
            self.errors.append(traceback.format_exc())
        finally:
            writer.close()

    async def _run_member(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        def send(message: str | int) -> None:
            writer.write(json.dumps(message).encode() + b"\n")

        flags = etcd_flags.parse(json.loads(await reader.readline()))
        cluster = self._cluster(flags)
        while flags.name in cluster.members:  # noqa: ASYNC110  # Its previous launcher has only just been killed.
            await asyncio.sleep(POLL_SECONDS)
        is_new = not any(flags.directory.glob("*"))
        member = cluster.members[flags.name] = _member(cluster, flags)
        member.start()
        self.starts += 1
        try:
            async with asyncio.TaskGroup() as group:
                helpers = (
                    group.create_task(_announce(cluster, member, flags.member_names, is_new, send)),
                    group.create_task(self._forward_signals(cluster, member, reader)),
                )
                status = await _wait_for_exit(member, _peer_process_id(writer))
                for helper in helpers:
                    helper.cancel()
            send(status)
        finally:
            member.kill()
            del cluster.members[flags.name]

    def _cluster(self, flags: etcd_flags.EtcdFlags) -> LaunchedCluster:
        if flags.initial_cluster not in self.clusters:
            root = self._root / f"cluster-{len(self.clusters)}"
            root.mkdir()
            self.clusters[flags.initial_cluster] = LaunchedCluster(root)
        return self.clusters[flags.initial_cluster]

    async def _forward_signals(
        self, cluster: ProcessCluster, member: LaunchedMember, reader: asyncio.StreamReader
    ) -> None:
        assert member.process is not None
        number = await _next_signal(reader)
        with contextlib.suppress(httpx.TransportError):  # The member may be suspended, or may not listen yet.
            metrics = await cluster.http.get(f"{member.ops_url}/metrics", timeout=5)
            self.calls += _count_calls(metrics.text) - Counter(Range=member.own_calls)
        while True:
            member.process.send_signal(number)
            if number == signal.SIGKILL:
                return
            number = await _next_signal(reader)


@contextlib.asynccontextmanager
async def supervising(root: Path) -> AsyncIterator[Supervisor]:
    """Serves the launchers that the supervisor installs. The members' logs are written below `root`."""
    with tempfile.TemporaryDirectory() as short:  # The path of a Unix socket has at most 107 bytes.
        path = Path(short) / "supervisor"
        supervisor = Supervisor(root, path)
        server = await asyncio.start_unix_server(supervisor.accept, path)
        try:
            yield supervisor
            if supervisor.tasks:  # Launchers that were killed just now still have calls to count.
                await asyncio.wait(supervisor.tasks, timeout=10)
        finally:
            server.close()
            for task in supervisor.tasks:
                task.cancel()
            await asyncio.gather(*supervisor.tasks, return_exceptions=True)
            for cluster in supervisor.clusters.values():
                await cluster.close()


def _member(cluster: ProcessCluster, flags: etcd_flags.EtcdFlags) -> LaunchedMember:
    options = ["--keep-revisions", "all"]  # By default, etcd never compacts automatically.
    options += ["--allow-auth-setup", "--election-timeout-ms", str(ELECTION_TIMEOUT_MS)]
    if flags.progress_ms is not None:
        options += ["--watch-progress-ms", str(flags.progress_ms)]
    ports = [flags.client_port, flags.peer_port, flags.client_port + OPS_PORT_OFFSET]
    return LaunchedMember(
        flags.name, cluster.root, cluster.token_file, options, host=flags.host, ports=ports, data=flags.directory
    )


async def _announce(
    cluster: LaunchedCluster, member: LaunchedMember, voters: list[str], is_new: bool, send: Callable[[str], None]
) -> None:
    """Reports readiness when the cluster has all its voters, and the member has served a Range.

    That Range also brings a new store to revision 1, as in etcd, before a test can take the quorum away.
    """
    if is_new and member.name == voters[0]:
        await _bootstrap(cluster, voters)
        cluster.bootstrapped.set()
    elif is_new:
        await cluster.bootstrapped.wait()
    while True:
        with contextlib.suppress(httpx.TransportError):
            if _is_formed(await cluster.status(member.name), len(voters)):
                member.own_calls += 1
                response = await cluster.http.post(f"{member.client_url}/v3/kv/range", json={"key": "AA=="})
                if response.is_success or "invalid auth token" in response.text:  # A test enabled authentication.
                    return send(READY)
        await asyncio.sleep(POLL_SECONDS)


def _is_formed(status: dict[str, Any], size: int) -> bool:
    configuration = status.get("configuration")
    if not configuration:
        return False
    return configuration["committed"] and not configuration["outgoing"] and len(configuration["voters"]) == size


async def _bootstrap(cluster: ProcessCluster, voters: list[str]) -> None:
    while not set(voters) <= set(cluster.members):  # noqa: ASYNC110
        await asyncio.sleep(POLL_SECONDS)
    for name in voters:
        await cluster.answering(name)
    request = {"request_id": "launch", "cluster_id": "suite", "min_voters": len(voters)}
    response = await cluster.http.post(f"{cluster.members[voters[0]].peer_url}/admin/bootstrap", json=request)
    assert response.is_success, response.text
    if len(voters) > 1:
        await cluster.reconfigure(*voters)


def _count_calls(metrics: str) -> Counter[str]:
    """A stream counts as a call only when it has ended, so open watches are added."""
    calls = Counter(Watch=sum(int(float(count)) for count in _OPEN_WATCHES.findall(metrics)))
    for method, count in _ENDED_CALLS.findall(metrics):
        calls[method] += int(float(count))
    return calls


async def _next_signal(reader: asyncio.StreamReader) -> int:
    with contextlib.suppress(ConnectionError):
        if line := await reader.readline():
            return int(line)
    return signal.SIGKILL


async def _wait_for_exit(member: LaunchedMember, launcher_id: int) -> int:
    """Returns the member's exit status. Until then, the member is suspended whenever its launcher is suspended."""
    assert member.process is not None
    suspended = False
    while (status := member.process.poll()) is None:
        if _is_suspended(launcher_id) != suspended:
            suspended = not suspended
            member.process.send_signal(signal.SIGSTOP if suspended else signal.SIGCONT)
        await asyncio.sleep(POLL_SECONDS)
    return status


def _is_suspended(process_id: int) -> bool:
    try:
        return Path(f"/proc/{process_id}/stat").read_text().rpartition(") ")[2].startswith("T")
    except FileNotFoundError, ProcessLookupError:
        return False


def _peer_process_id(writer: asyncio.StreamWriter) -> int:
    credentials = writer.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
    return int(struct.unpack("3i", credentials)[0])
