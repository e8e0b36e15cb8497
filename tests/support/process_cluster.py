"""Runs real members as processes on loopback, each with a directory, three ports and a log file.

Every process is stopped by its process ID when the test ends. A member keeps its ports across restarts, because its
addresses are stored in the Raft log.
"""

import asyncio
import contextlib
import json
import os
import pathlib
import secrets
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import httpx
from tests.support.fork_server import Forked

from oarlock.cluster.versions import OLDEST_SERVED_VERSION
from oarlock.raft.types import EntryKind
from oarlock.storage.log_dump import scan

PROGRAM = ["-c", "from oarlock.cli import main; main()"]
OARLOCK = [sys.executable, *PROGRAM]
OPEN_BOOTSTRAP = ("cluster", "bootstrap", "--plaintext", "--no-auth")  # for the tests of other features


_given: set[int] = set()


def _ports() -> range:
    """Returns this pytest worker's share of the ports, without the last few, which are left for consecutive ports.

    The range is below the ephemeral ports, so neither an outgoing connection nor another worker can take the port of a
    stopped member.
    """
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    share = 20_000 // int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    return range(12_000 + worker * share, 12_000 + (worker + 1) * share - 30)


def free_ports(count: int) -> list[int]:
    """Returns free ports that this process has not returned before."""
    found: list[int] = []
    while len(found) < count:
        port = secrets.choice(_ports())
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            if port not in _given:
                _given.add(port)
                found.append(port)
    return found


@dataclass
class MemberProcess:
    name: str
    root: pathlib.Path
    token_file: pathlib.Path
    options: list[str] = field(default_factory=list)
    python: Sequence[str] = (sys.executable,)  # the command that runs Python
    host: str = "127.0.0.1"  # its address, where it runs
    scheme: str = "http"
    ports: list[int] = field(default_factory=lambda: free_ports(3))
    process: subprocess.Popen[bytes] | Forked | None = None

    @property
    def directory(self) -> pathlib.Path:
        return self.root / self.name

    @property
    def log(self) -> pathlib.Path:
        return self.root / f"{self.name}.log"

    @property
    def client_url(self) -> str:
        return f"{self.scheme}://{self.host}:{self.ports[0]}"

    @property
    def peer_url(self) -> str:
        return f"{self.scheme}://{self.host}:{self.ports[1]}"

    @property
    def ops_url(self) -> str:
        return f"http://{self.host}:{self.ports[2]}"

    def start(self, *wrapper: str) -> None:
        """`wrapper` goes before the command: `nsenter ...`, `strace ...`."""
        client, peer, ops = self.ports
        command = ["serve", "--name", self.name, "--data-dir", str(self.directory)]
        command += ["--listen-client", f"{self.host}:{client}", "--listen-peer", f"{self.host}:{peer}"]
        command += ["--listen-ops", f"{self.host}:{ops}", "--cluster-token-file", str(self.token_file)]
        command += ["--log-format", "json", *self.options]
        python = [*wrapper, *self.python]
        with self.log.open("ab") as log, open(os.devnull) as nothing:
            if python == [sys.executable]:
                self.process = Forked(command, (nothing, log, log))
            else:
                self.process = subprocess.Popen([*python, *PROGRAM, *command], stdin=nothing, stdout=log, stderr=log)

    def signal(self, number: int) -> None:
        assert self.process is not None, f"member {self.name} has not been started"
        os.kill(self.process.pid, number)

    def kill(self) -> None:
        """Sends SIGKILL, and waits until the process has exited."""
        if self.process is not None and self.process.poll() is None:
            self.process.kill()
            self.process.wait()

    def stop(self, seconds: float = 20) -> int:
        """Sends SIGTERM, and returns the exit code."""
        assert self.process is not None, f"member {self.name} has not been started"
        self.process.terminate()
        return self.process.wait(seconds)

    def wipe(self) -> None:
        shutil.rmtree(self.directory)

    def most_resident_bytes(self) -> int:
        """Returns the peak resident memory, minus the currently resident pages of mapped files."""
        assert self.process is not None, f"member {self.name} has not been started"
        status = pathlib.Path(f"/proc/{self.process.pid}/status").read_text()
        lines = dict(line.split(":", 1) for line in status.splitlines())
        most, mapped = (int(lines[name].split()[0]) * 1024 for name in ("VmHWM", "RssFile"))
        return most - mapped

    def log_lines(self) -> Iterator[dict[str, Any]]:
        for line in self.log.read_text().splitlines():
            if line.startswith("{"):
                yield json.loads(line)


class ProcessCluster:
    """Holds the members by name, and manages them through the admin API, as the operator does."""

    def __init__(
        self,
        root: pathlib.Path,
        options: Iterable[str] = (),
        python: Sequence[str] = (sys.executable,),
        ca_file: pathlib.Path | None = None,
    ) -> None:
        """`ca_file` is the CA to trust if `options` enable TLS."""
        self.root = root
        self.scheme = "http" if ca_file is None else "https"
        self.options = list(options)
        self.python = python
        self.host = "127.0.0.1"  # of the members that are added from now on, as it is written in a URL
        self.members: dict[str, MemberProcess] = {}
        self.token = secrets.token_hex(16)
        self.token_file = root / "token"
        self.token_file.write_text(self.token)
        headers, trusted = {"Authorization": f"Bearer {self.token}"}, ssl.create_default_context(cafile=ca_file)
        self.http = httpx.AsyncClient(timeout=10, trust_env=False, headers=headers, verify=trusted)

    async def close(self) -> None:
        for member in self.members.values():
            member.kill()
        await self.http.aclose()

    def add(self, name: str) -> MemberProcess:
        member = MemberProcess(name, self.root, self.token_file, self.options, self.python, self.host, self.scheme)
        self.members[name] = member
        member.start()
        return member

    async def begin(self, *names: str) -> None:
        """Starts these members, and forms a cluster by bootstrapping the first."""
        for name in names:
            self.add(name)
        await asyncio.gather(*(self.answering(name) for name in names))
        first = self.members[names[0]]
        request = {"request_id": "begin", "cluster_id": "test", "min_voters": len(names)}
        response = await self.http.post(f"{first.peer_url}/admin/bootstrap", json=request)
        assert response.status_code == 200, response.text
        await self.leader()
        if len(names) > 1:
            await self.reconfigure(*names)
        await self.ready(*names)
        if list(self.python) == [sys.executable]:  # Tests expect that the log is at rest.
            async with asyncio.timeout(30):
                for name in names:
                    while (await self.status(name))["cluster_version"] < OLDEST_SERVED_VERSION:  # noqa: ASYNC110
                        await asyncio.sleep(0.02)

    async def status(self, name: str) -> dict[str, Any]:
        response = await self.http.get(f"{self.members[name].peer_url}/admin/status")
        response.raise_for_status()
        status: dict[str, Any] = response.json()
        return status

    async def answering(self, name: str, seconds: float = 60) -> dict[str, Any]:
        """Waits until the member responds and has read its log, and returns its status."""
        status: dict[str, Any] = {}
        try:
            async with asyncio.timeout(seconds):
                while True:
                    process = self.members[name].process
                    assert process is None or process.poll() is None, self.members[name].log.read_text()[-4000:]
                    with contextlib.suppress(httpx.TransportError):
                        status = await self.status(name)
                        if status["state"] != "Replaying":
                            return status
                    await asyncio.sleep(0.05)
        except TimeoutError:
            raise AssertionError(f"{name} was not ready in {seconds} s; it said {status or 'nothing'}") from None

    async def statuses(self) -> dict[str, dict[str, Any]]:
        """Returns the statuses of the members that respond."""
        found: dict[str, dict[str, Any]] = {}
        for name in list(self.members):
            with contextlib.suppress(httpx.HTTPError):
                found[name] = await self.status(name)
        return found

    async def leader(self, seconds: float = 20, *, other_than: str = "") -> str:
        """Waits until a member reports that it is the leader, and returns its name. The highest term wins."""
        async with asyncio.timeout(seconds):
            while True:
                leaders = {
                    status["term"]: name
                    for name, status in (await self.statuses()).items()
                    if status["role"] == "leader" and name != other_than
                }
                if leaders:
                    return leaders[max(leaders)]
                await asyncio.sleep(0.05)

    async def ready(self, *names: str, seconds: float = 30) -> None:
        async with asyncio.timeout(seconds):
            for name in names:
                while True:
                    with contextlib.suppress(httpx.TransportError):
                        response = await self.http.get(f"{self.members[name].ops_url}/healthz/ready")
                        if response.status_code == 200:
                            break
                    await asyncio.sleep(0.05)

    async def participating(self, *names: str, seconds: float = 60) -> None:
        async with asyncio.timeout(seconds):
            for name in names:
                while (await self.answering(name, seconds))["state"] != "Participating":  # noqa: ASYNC110
                    await asyncio.sleep(0.05)

    async def reconfigure(self, *names: str, seconds: float = 40) -> None:
        """Makes exactly these the voters: newcomers catch up as learners first, then one joint change (rule 13)."""
        deadline = time.monotonic() + seconds
        while True:
            response = await self._step_towards(names)
            if response is None:
                return
            assert time.monotonic() < deadline, (
                f"changing the voters to {names} timed out; the last response was {response.status_code} "
                f"{response.text}"
            )
            # 412: a change under way; 421/503: the leader moved; 425: not caught up; 504: unknown, so look again
            slow_newcomer = response.status_code == 409 and response.json()["code"] == "member_unreachable"
            assert slow_newcomer or response.status_code in (200, 412, 421, 425, 503, 504), response.text
            await asyncio.sleep(0.1)

    async def _step_towards(self, names: Iterable[str]) -> httpx.Response | None:
        leader = await self.leader()
        configuration = (await self.status(leader))["configuration"]
        wanted = {}
        for name in names:
            status = await self.answering(name)
            member = self.members[name]
            wanted[status["node_id"]] = {
                "id": status["node_id"],
                "peer_url": member.peer_url,
                "client_url": member.client_url,
            }
        voters = {m["id"]: m for m in configuration["voters"]}
        settled = configuration["committed"] and not configuration["outgoing"] and not configuration["learners"]
        if settled and set(voters) == set(wanted):
            return None
        known = set(voters) | {m["id"] for m in configuration["learners"]}
        body: dict[str, Any] = {"if_config": configuration["id"], "voters": list(wanted.values()), "learners": []}
        if not set(wanted) <= known:
            body["voters"] = configuration["voters"]
            body["learners"] = [m for i, m in wanted.items() if i not in voters]
        return await self.http.put(f"{self.members[leader].peer_url}/admin/configuration", json=body)

    def elected(self) -> set[tuple[int, str]]:
        """Returns (term, node ID) for every elected leader, from the no-op entries and the log events."""
        found: set[tuple[int, str]] = set()
        for member in self.members.values():
            if (member.directory / "wal").is_dir():
                for _, _, frame in scan(member.directory / "wal"):
                    found |= {(e.term, e.data.decode()) for e in frame.entries if e.kind == EntryKind.NOOP}
            for line in member.log_lines():
                if line.get("event") in ("leader", "leader_elected") and line.get("leads"):
                    found.add((line["term"], line["leader"]))
        return found

    def complaints(self) -> list[str]:
        """Returns the tracebacks and fatal errors in the members' logs."""
        bad = ("Traceback", "InvariantViolated", '"level": "critical"', "member_disabled")
        return [
            f"{m.name}: {line[:400]}"
            for m in self.members.values()
            for line in m.log.read_text().splitlines()
            if any(word in line for word in bad)
        ]


@contextlib.asynccontextmanager
async def cluster(
    root: pathlib.Path,
    *names: str,
    options: Iterable[str] = (),
    python: Sequence[str] = (sys.executable,),
    ca_file: pathlib.Path | None = None,
) -> AsyncIterator[ProcessCluster]:
    """Yields a running cluster, and always stops it afterward."""
    made = ProcessCluster(root, options, python, ca_file)
    try:
        await made.begin(*names)
        yield made
    finally:
        await made.close()


def pause(member: MemberProcess) -> None:
    member.signal(signal.SIGSTOP)


def resume(member: MemberProcess) -> None:
    member.signal(signal.SIGCONT)
