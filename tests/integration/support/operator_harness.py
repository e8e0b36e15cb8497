"""The operator's model of Kubernetes, whose pods are real members: one process each, at a loopback address of its own.

Rules of this module: a volume is a directory, by the uid of its claim; what is started here ends with the test.
"""

import asyncio
import base64
import contextlib
import pathlib
import random
import shutil
import socket
import time
from collections.abc import AsyncIterator, Callable, Iterator
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

import httpx
import pytest
from tests.operator.fake import api_server
from tests.operator.fake.cluster import NAME, NAMESPACE, OpenSim
from tests.support.process_cluster import MemberProcess

from oarlock.wire.admin_models import StatusResponse
from oarlock_operator import names
from oarlock_operator.admin_client import MemberClient
from oarlock_operator.api.base import Manifest
from oarlock_operator.controller.reconcile import Reconciler
from oarlock_operator.planner import drain
from oarlock_operator.resources.statefulset import CERTIFICATE_DIRECTORY, USER_CA_DIRECTORY, _build_template
from oarlock_operator.state.observed import Endpoint
from oarlock_operator.state.tls_stage import stage_of_template

PORTS = [names.CLIENT_PORT, names.PEER_PORT, names.OPS_PORT]
PATIENCE_SECONDS = 120.0
PASSED = ("--tls-", "--client-url=", "--peer-url=")  # of the pod's arguments


def free_network() -> str:
    """The first three bytes of addresses at which the members' ports are free."""
    while True:
        network = "127." + ".".join(str(random.randrange(1, 255)) for _ in range(2))
        with contextlib.suppress(OSError), contextlib.ExitStack() as held:
            for port in PORTS:
                held.enter_context(socket.socket()).bind((f"{network}.1", port))
            return network


class Town(OpenSim):
    """`reconciler` is the operator; `members` asks as it does."""

    def __init__(self, root: pathlib.Path, http: httpx.AsyncClient, replicas: int) -> None:
        self.root, self.http, self.network = root, http, free_network()
        self.members = MemberClient(http)
        self.processes: dict[str, MemberProcess] = {}  # by uid of the pod
        self.ready: set[str] = set()  # uids of pods
        self.started_at = time.monotonic()
        super().__init__(replicas, spec={"image": "a:1"})
        self.operator: Reconciler = self.reconciler(members=self.members)

    # ---- what the model asks

    def address(self, pod: str) -> str:
        return f"{self.network}.{(names.ordinal_of_pod(NAME, pod) or 0) + 1}"

    def wall(self) -> datetime:
        """Members have a real clock, by which they judge certificates."""
        return datetime.now(UTC)

    def is_ready(self, name: str) -> bool:
        return self.objects[("Pod", name)]["metadata"]["uid"] in self.ready

    # ---- the kubelet

    def started_pods(self) -> Iterator[Manifest]:
        for (kind, _), pod in sorted(self.objects.items()):
            if kind == "Pod" and pod["status"].get("podIP"):
                yield pod

    async def turn(self) -> None:
        """What Kubernetes does by itself, and one pass of the operator."""
        self.now = 1000.0 + time.monotonic() - self.started_at
        self.settle()
        there = {pod["metadata"]["uid"]: pod["metadata"]["name"] for pod in self.started_pods()}
        for uid in self.processes.keys() - there.keys():
            await asyncio.to_thread(self.processes.pop(uid).stop)
        for uid in there.keys() - self.processes.keys():
            self.start(uid, there[uid])
        for uid in there:
            self.write_certificate(uid)
            member = self.processes[uid]
            assert member.process is not None
            assert member.process.poll() is None, f"{member.name} has exited: {member.log.read_text()[-2000:]}"
        self.ready = {uid for uid in there if await self._probe(self.processes[uid])}
        self.settle()
        await self.operator.reconcile(woken=True)

    def start(self, uid: str, name: str) -> None:
        self.write_certificate(uid)
        token = self.root / uid / "token"  # One file per pod: a member that starts must never read a truncated one.
        token.write_text(api_server.token_of(self))
        volume = self.root / self.objects[("PersistentVolumeClaim", f"data-{name}")]["metadata"]["uid"]
        volume.mkdir(exist_ok=True)
        container = self.objects[("Pod", name)]["spec"]["containers"][0]
        options = [f"--pod-uid={uid}", *(arg for arg in container["args"] if arg.startswith(PASSED))]
        options = [arg.replace(CERTIFICATE_DIRECTORY, str(self.root / uid)) for arg in options]
        options = [arg.replace("$(POD_NAME)", self.address(name)) for arg in options]
        member = MemberProcess(name, volume, token, options, host=self.address(name), ports=PORTS)
        variables = [
            f"{one['name']}={one['value']}" for one in container["env"] if one["name"].startswith("OARLOCK_TLS_")
        ]
        variables = [variable.replace(USER_CA_DIRECTORY, str(self.root / uid)) for variable in variables]
        member.start(*(["env", *variables] if variables else []))
        self.processes[uid] = member

    def write_certificate(self, uid: str) -> None:
        """As the kubelet does: the Secret's present files, where the pod has them."""
        data = self.objects.get(("Secret", names.certificate_secret(NAME)), {}).get("data", {})
        users = self.objects.get(("Secret", names.user_ca_secret(NAME)), {}).get("data", {})
        data = data | {key: value for key, value in users.items() if key == "user-ca.crt"}
        (self.root / uid).mkdir(exist_ok=True)
        for key, value in data.items():
            file, content = self.root / uid / key, base64.b64decode(value)
            if not file.exists() or file.read_bytes() != content:
                file.with_suffix(".new").write_bytes(content)
                file.with_suffix(".new").replace(file)

    async def _probe(self, member: MemberProcess) -> bool:
        with contextlib.suppress(httpx.TransportError):
            return (await self.http.get(f"{member.ops_url}/healthz/ready")).is_success
        return False

    # ---- the test

    async def until(self, true: Callable[[], bool]) -> None:
        async with asyncio.timeout(PATIENCE_SECONDS):
            while not true():
                await self.turn()
                await asyncio.sleep(0.05)

    def settled(self) -> bool:
        """The operator says that all is as the spec asks."""
        cluster = self.objects[(names.KIND, NAME)]
        conditions = {c["type"]: (c["status"], c["reason"]) for c in cluster["status"].get("conditions", [])}
        seen = cluster["status"].get("observedGeneration") == cluster["metadata"]["generation"]
        good = conditions.get("Available", ("",))[0] == "True" and conditions.get("Progressing") == ("False", "Idle")
        return (
            seen and good and len(self.ready) == cluster["spec"]["replicas"] and not cluster["status"].get("operation")
        )

    async def status(self, ordinal: int) -> StatusResponse:
        pod, token = names.pod(NAME, ordinal), api_server.token_of(self)
        if not stage_of_template(self.objects[("Pod", pod)]):
            return await self.members.status(Endpoint(self.address(pod), token))
        authorities = base64.b64decode(self.objects[("Secret", names.certificate_secret(NAME))]["data"]["ca.crt"])
        return await self.members.status(Endpoint(self.address(pod), token, self.address(pod), authorities.decode()))

    async def leader(self) -> StatusResponse:
        """Once everything is settled."""
        one = await self.status(0)
        return await self.status(names.ordinal_of_member(NAME, one.leader or "") or 0)

    async def wipe(self, ordinal: int) -> None:
        """The disk loses its data, and its member comes back without."""
        uid = self.objects[("Pod", names.pod(NAME, ordinal))]["metadata"]["uid"]
        member = self.processes[uid]
        member.kill()
        shutil.rmtree(member.directory)
        member.start()
        async with asyncio.timeout(PATIENCE_SECONDS):
            while True:
                with contextlib.suppress(Exception):
                    if (await self.status(ordinal)).state == "Idle":
                        return
                await asyncio.sleep(0.1)

    def done(self) -> set[str]:
        """The kinds of acts that the operator did."""
        samples = (sample for metric in self.operator._context.metrics.actions.collect() for sample in metric.samples)
        return {one.labels["action"] for one in samples if one.name.endswith("_total") and one.value}


@contextlib.asynccontextmanager
async def town(root: pathlib.Path, monkeypatch: pytest.MonkeyPatch, replicas: int) -> AsyncIterator[Town]:
    """Peers are called by their addresses, as there is no DNS; what the operator may never ask is judged elsewhere."""
    asked: dict[str, Any] = dict.fromkeys(
        ("check_apply", "check_create", "check_delete", "check_eviction"), lambda *_, **__: None
    )
    monkeypatch.setattr(api_server, "oracles", SimpleNamespace(**asked, OperatorView=api_server.oracles.OperatorView))
    monkeypatch.setattr(drain, "DELAY_SECONDS", 0.1)  # There is no kube-proxy to wait for.
    async with httpx.AsyncClient(trust_env=False) as http:
        made = Town(root, http, replicas)
        monkeypatch.setattr(names, "host", lambda _, __, pod: made.address(pod) if "$" not in pod else pod)
        _build_template.cache_clear()  # The cached templates contain host names.
        try:
            yield made
        finally:
            _build_template.cache_clear()
            for member in made.processes.values():
                member.kill()


__all__ = ["NAME", "NAMESPACE", "Town", "town"]
