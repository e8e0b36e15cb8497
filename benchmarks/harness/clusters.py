"""Runs Oarlock and etcd clusters on the loopback interface, behind one common interface.

Both systems use the same timeouts, and write their logs to the same disk with fsync enabled. Every process that is
started here is killed by its PID when the `running` block exits.
"""

import asyncio
import contextlib
import pathlib
import shutil
import ssl
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from typing import Protocol

import httpx
from benchmarks.harness.processes import EXIT_WITH_PARENT
from benchmarks.harness.request_formats import EtcdDialect, OarlockDialect
from benchmarks.programs import Program
from tests.support.process_cluster import ProcessCluster, free_ports
from tests.support.waiting import async_wait_until
from tools.ci import tiers

from oarlock.tls import TlsFiles

NAMES = ("a", "b", "c", "d", "e")
DATA = tiers.ROOT / "build/bench"  # All systems share this disk, and the members' Python can access the path.
FAILED_LOGS = DATA / "failed"
HEARTBEAT_MS, ELECTION_MS = 100, 1000


@dataclass(frozen=True)
class Network:
    """The address of all members and the certificates for mutual TLS. Members and clients have separate CAs."""

    host: str
    member: TlsFiles
    client: TlsFiles

    @property
    def client_flags(self) -> tuple[str, ...]:
        return f"--cacert={self.member.authority}", f"--cert={self.client.certificate}", f"--key={self.client.key}"


class System(Protocol):
    names: tuple[str, ...]
    client_flags: tuple[str, ...]  # the TLS flags for etcdctl and the load generators

    @property
    def dialect(self) -> OarlockDialect | EtcdDialect: ...
    def use_network(self, network: Network) -> None: ...  # Must be called before `begin`.
    async def begin(self) -> None: ...  # Bootstraps a new cluster.
    def start(self, name: str) -> None: ...
    def kill(self, name: str) -> None: ...  # Sends SIGKILL, and waits until the process has exited.
    async def leader(self) -> str: ...
    def url(self, name: str) -> str: ...
    def pid(self, name: str) -> int: ...
    def directory(self, name: str) -> pathlib.Path: ...
    async def close(self) -> None: ...


ClusterFactory = Callable[[pathlib.Path, int], System]


class Oarlock:
    dialect = OarlockDialect()
    options: tuple[str, ...] = ()  # further options of `oarlock serve`
    client_flags: tuple[str, ...] = ()

    def __init__(self, root: pathlib.Path, members: int) -> None:
        self.names = NAMES[:members]
        options = ("--heartbeat-ms", str(HEARTBEAT_MS), "--election-timeout-ms", str(ELECTION_MS), *self.options)
        self.cluster = ProcessCluster(root, options)

    def use_network(self, network: Network) -> None:
        plaintext, (certificate, key, ca) = self.cluster, network.member
        options = [*plaintext.options, f"--tls-cert={certificate}", f"--tls-key={key}", f"--tls-ca={ca}"]
        options.append(f"--tls-client-ca={network.client.authority}")
        self.cluster = ProcessCluster(plaintext.root, options, (*EXIT_WITH_PARENT, *plaintext.python), ca)
        self.cluster.host, self.client_flags = network.host, network.client_flags

    async def begin(self) -> None:
        await self.cluster.begin(*self.names)

        async def accepts_transactions() -> bool:
            return all(status["cluster_version"] >= 2 for status in (await self.cluster.statuses()).values())

        await async_wait_until(accepts_transactions)

    def start(self, name: str) -> None:
        self.cluster.members[name].start()

    def kill(self, name: str) -> None:
        self.cluster.members[name].kill()

    async def leader(self) -> str:
        return await self.cluster.leader()

    def url(self, name: str) -> str:
        return self.cluster.members[name].client_url

    def pid(self, name: str) -> int:
        process = self.cluster.members[name].process
        assert process is not None, f"member {name} has not been started"
        return process.pid

    def directory(self, name: str) -> pathlib.Path:
        return self.cluster.members[name].directory

    async def close(self) -> None:
        await self.cluster.close()


class Etcd:
    dialect = EtcdDialect()
    options: tuple[str, ...] = ("--quota-backend-bytes", str(8 << 30))
    client_flags: tuple[str, ...] = ()

    def __init__(self, program: Program, root: pathlib.Path, members: int) -> None:
        self.names = NAMES[:members]
        self._program, self._root = program, root
        ports = free_ports(2 * members)
        self._clients = dict(zip(self.names, ports, strict=False))
        self._peers = dict(zip(self.names, ports[members:], strict=True))
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._origin, self._tls = "http://127.0.0.1", ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._wrapper: tuple[str, ...] = ()

    def use_network(self, network: Network) -> None:
        certificate, key, ca = network.member
        both_cas = self._root / "cas.pem"  # etcd's JSON gateway presents the member's certificate to the client port.
        both_cas.write_bytes(ca.read_bytes() + network.client.authority.read_bytes())
        for prefix, trusted in (("--", both_cas), ("--peer-", ca)):
            flags = (f"cert-file={certificate}", f"key-file={key}", f"trusted-ca-file={trusted}", "client-cert-auth")
            self.options += tuple(prefix + flag for flag in flags)
        self._tls.load_verify_locations(ca)
        self._tls.load_cert_chain(network.client.certificate, network.client.key)
        self._origin, self.client_flags = f"https://{network.host}", network.client_flags
        self._wrapper = EXIT_WITH_PARENT

    async def begin(self) -> None:
        for name in self.names:
            self.start(name)
        await self.leader()

    def start(self, name: str) -> None:
        peer, client = f"{self._origin_of(name)}:{self._peers[name]}", self.url(name)
        initial = ",".join(f"{other}={self._origin_of(other)}:{port}" for other, port in self._peers.items())
        command = [*self._wrapper, str(self._program.path), "--name", name, "--data-dir", str(self.directory(name))]
        command += ["--initial-cluster", initial, *self.options]
        command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
        command += ["--listen-client-urls", client, "--advertise-client-urls", client]
        command += ["--heartbeat-interval", str(HEARTBEAT_MS), "--election-timeout", str(ELECTION_MS)]
        with (self._root / f"{name}.log").open("ab") as log:
            self._processes[name] = subprocess.Popen(command, stdout=log, stderr=log, stdin=subprocess.DEVNULL)

    def kill(self, name: str) -> None:
        self._processes[name].kill()
        self._processes[name].wait()

    async def leader(self) -> str:
        async with httpx.AsyncClient(trust_env=False, verify=self._tls) as http, asyncio.timeout(60):
            while True:
                for name in self.names:
                    with contextlib.suppress(httpx.TransportError):
                        status = (await http.post(f"{self.url(name)}/v3/maintenance/status", json={})).json()
                        if status.get("leader") and status["leader"] == status["header"]["member_id"]:
                            return name
                await asyncio.sleep(0.1)

    def url(self, name: str) -> str:
        return f"{self._origin_of(name)}:{self._clients[name]}"

    def _origin_of(self, name: str) -> str:
        return self._origin

    def pid(self, name: str) -> int:
        return self._processes[name].pid

    def directory(self, name: str) -> pathlib.Path:
        return self._root / name

    async def close(self) -> None:
        for name in self._processes:
            self.kill(name)


def compile_sources() -> None:
    """Compiles the sources to bytecode, as the image does, so that a member does not compile them at every start."""
    subprocess.run([sys.executable, "-m", "compileall", "-q", str(tiers.ROOT / "node")], check=True)


@contextlib.asynccontextmanager
async def running(make: ClusterFactory, members: int = 3, parent: pathlib.Path = DATA) -> AsyncIterator[System]:
    """Runs a new cluster with an empty store. If the block fails, the logs are copied to `FAILED_LOGS`."""
    DATA.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=parent) as root:
        system = make(pathlib.Path(root), members)
        try:
            await system.begin()
            yield system
        except BaseException:
            _keep_logs(pathlib.Path(root))
            raise
        finally:
            await system.close()


def _keep_logs(root: pathlib.Path) -> None:
    kept = FAILED_LOGS / root.name
    kept.mkdir(parents=True)
    for log in (*root.glob("*.log"), *root.glob("*/*.log")):
        shutil.copy(log, kept)
    print(f"The logs of a cluster were saved in {kept}", flush=True)
