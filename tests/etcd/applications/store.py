"""Runs the three members that the applications use, and runs the guide's commands against them."""

import asyncio
import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.etcd.applications.processes import PATIENCE_SECONDS, until
from tests.etcd.suites.programs import etcdctl
from tests.support.client_certificates import new_ca
from tests.support.process_cluster import ProcessCluster

NAMES = ("a", "b", "c")
SETTLE_SECONDS = 6  # Clients avoid a failed member for up to five seconds, and need one member that they do not avoid.


@dataclass
class Store:
    """Commands run in the cluster's directory, which has the file ca.pem if the members use TLS."""

    cluster: ProcessCluster
    variables: dict[str, str] = field(default_factory=dict)  # They give `oarlock` and `etcdctl` full access.

    @property
    def endpoints(self) -> str:
        return ",".join(member.client_url for member in self.cluster.members.values())

    def localize(self, text: str) -> str:
        """Replaces the guide's member addresses with those of this cluster."""
        ports = [member.ports[0] for member in self.cluster.members.values()]
        return re.sub(r"10\.0\.0\.([123]):2379", lambda match: f"127.0.0.1:{ports[int(match[1]) - 1]}", text)

    async def shell(self, script: str) -> str:
        """Runs commands that must succeed, and returns their standard output."""
        path = os.pathsep.join((str(Path(sys.executable).parent), str(etcdctl().parent), os.environ["PATH"]))
        environment = {"PATH": path, "OARLOCK_ENDPOINTS": self.endpoints, "ETCDCTL_ENDPOINTS": self.endpoints}
        done = await asyncio.to_thread(
            subprocess.run,
            ["bash", "-ec", self.localize(script)],
            cwd=self.cluster.root,
            env={**environment, "ETCDCTL_COMMAND_TIMEOUT": "30s", "ETCDCTL_DIAL_TIMEOUT": "30s", **self.variables},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=PATIENCE_SECONDS,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    async def get(self, prefix: str) -> dict[str, Any]:
        """Returns the response to a range request, in which keys and values are encoded as base64."""
        return json.loads(await self.shell(f"etcdctl get --prefix {prefix} --write-out json"))

    async def count(self, prefix: str) -> int:
        return (await self.get(prefix)).get("count", 0)

    async def wait_for_count(self, prefix: str, count: int) -> None:
        async def reached() -> bool:
            return await self.count(prefix) == count

        await until(f"{prefix} has {count} keys", reached)

    async def import_from_etcd(self) -> None:
        """Creates the cluster from the file etcd.snapshot, as in docs/etcd/migrate.md."""
        peers = ",".join(self.cluster.add(name).peer_url for name in NAMES)
        for name in NAMES:
            await self.cluster.answering(name)
        options = f"--plaintext --no-auth --from etcd.snapshot --keep-revision --keep-tokens --peer {peers}"
        await self.shell(f"OARLOCK_TOKEN_FILE=token oarlock cluster bootstrap {options}")
        await self.cluster.ready(*NAMES)

    async def enable_authentication(self) -> None:
        peer = self.cluster.members["a"].peer_url
        token = await self.shell(f"OARLOCK_TOKEN_FILE=token OARLOCK_PEERS={peer} oarlock auth enable")
        self.variables.update(OARLOCK_CLIENT_TOKEN=token, ETCDCTL_USER="admin", ETCDCTL_PASSWORD=token)

    @contextlib.asynccontextmanager
    async def killed_as_leader(self, name: str) -> AsyncIterator[None]:
        """Makes the member the leader and kills it. Inside the block, another member leads. The member then
        restarts."""
        leader = self.cluster.members[await self.cluster.leader()]
        if leader.name != name:
            target = (await self.cluster.status(name))["node_id"]
            response = await self.cluster.http.post(f"{leader.peer_url}/admin/transfer", json={"target": target})
            assert response.is_success, response.text
            assert await self.cluster.leader(other_than=leader.name) == name
        self.cluster.members[name].kill()
        await self.cluster.leader(other_than=name)
        yield
        self.cluster.members[name].start()
        await self.cluster.participating(name)
        await self.cluster.ready(name)
        await asyncio.sleep(SETTLE_SECONDS)

    async def kill_each_leader(self) -> None:
        """Kills every member in turn, so a client loses its connection whichever member it has chosen."""
        for name in NAMES:
            async with self.killed_as_leader(name):
                await asyncio.sleep(SETTLE_SECONDS)


@contextlib.asynccontextmanager
async def idle_members(root: Path, *, tls: bool) -> AsyncIterator[Store]:
    """Runs members that do not belong to a cluster yet."""
    if tls:
        files = new_ca(root / "certificates").issue("member", ["127.0.0.1", "localhost"])
        shutil.copy(files.authority, root / "ca.pem")
        options = ["--tls-cert", files.certificate, "--tls-key", files.key, "--tls-ca", files.authority]
        variables = {"OARLOCK_CA_FILE": "ca.pem", "ETCDCTL_CACERT": "ca.pem"}
        store = Store(ProcessCluster(root, map(str, options), ca_file=files.authority), variables)
    else:
        store = Store(ProcessCluster(root))
    try:
        yield store
        assert store.cluster.complaints() == []
    finally:
        await store.cluster.close()


@contextlib.asynccontextmanager
async def three_members(root: Path, *, secure: bool = True) -> AsyncIterator[Store]:
    """Runs an empty cluster. If it is `secure`, it requires TLS and tokens."""
    async with idle_members(root, tls=secure) as store:

        async def serves_etcd() -> bool:
            return all(status["cluster_version"] >= 4 for status in (await store.cluster.statuses()).values())

        await store.cluster.begin(*NAMES)
        await until("every member serves etcd's API", serves_etcd)
        if secure:
            await store.enable_authentication()
        yield store
