"""A simulated cluster without random faults, which a test drives step by step in virtual time.

The members and their HTTP application are real. All clocks run at the same rate, so a test can state exact deadlines.
"""

import gc
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import patch

import msgspec
from tests.simulation.admin import Admin
from tests.simulation.checks import coverage
from tests.simulation.infrastructure import process
from tests.simulation.infrastructure.http_exchange import Exchange, Request, Response
from tests.simulation.infrastructure.network import Network
from tests.simulation.infrastructure.process import ForgetfulKv, Process
from tests.simulation.infrastructure.scheduler import World
from tests.simulation.scenario import MEMORY

from oarlock.kv import get
from oarlock.machine import StateMachine
from oarlock.runtime.node import Node

MachineFactory = Callable[[Process], StateMachine]
MAX_EVENTS = 2_000_000


@dataclass
class Call:
    """One HTTP request and its response. For a streaming response, `lines` collects the messages."""

    world: World
    sent_at: float
    response: Response | None = None
    finished_at: float | None = None
    lines: list[Any] = field(default_factory=list)
    paused: bool = False
    on_drained: Callable[[], None] = lambda: None
    disconnect: Callable[[], object] = lambda: None  # closes the client's connection

    @property
    def status(self) -> int | None:
        return self.response.status if self.response else None

    @property
    def json(self) -> Any:
        assert self.response is not None, "there is no response yet"
        return msgspec.json.decode(self.response.body)

    def respond(self, response: Response) -> None:
        self.response, self.finished_at = response, self.world.now

    def begin(self, headers: object) -> None:
        """The tests do not check the headers of a stream."""

    def write(self, data: bytes) -> None:
        self.lines += [msgspec.json.decode(line) for line in data.splitlines() if line]

    def end(self, *, complete: bool = True) -> None:
        self.finished_at = self.world.now


class ScriptedCluster:
    def __init__(self, seed: int, root: Path, size: int, machine: MachineFactory | None = None) -> None:
        self.world = World(seed)
        self.rng = self.world.rng
        self.network = Network(self.world)
        self.members = [Process(self.world, self.network, f"m{number}", root) for number in range(size)]
        self.lagging: set[Process] = set()  # these members replicate entries but do not apply them
        self.grants_leases = False  # If true, `lease_key` grants a lease instead of writing a key with a TTL.
        self._admin = Admin(self.world, self.members, size, change_probability=0.0)
        for member in self.members:
            member.machine = machine or (lambda one: ForgetfulKv(lambda: one in self.lagging))

    def bootstrap(self) -> None:
        for member in self.members:
            member.start()
        self.assemble()

    def assemble(self, until: Callable[[], object] | None = None) -> None:
        """Bootstraps the cluster if there is none, and adds members until all of them are voters, or `until` holds."""
        deadline = self.now + 60
        while not (until() if until else all(map(self._is_ready, self.members))):
            assert self.now < deadline, "the cluster did not form"
            self._admin.round()
            self.world.run(MAX_EVENTS, 0.2, lambda: bool(until and until()))

    def _is_ready(self, member: Process) -> bool:
        configuration = self._admin.configuration(committed=True)
        if configuration is None or configuration.outgoing or len(configuration.voters) < len(self.members):
            return False
        node = member.node
        if node is None or node.status().cluster_version != node.machine.version:
            return False
        return node.environment.class_version == node.machine.class_version

    # -- time

    @property
    def now(self) -> float:
        return self.world.now

    def sleep(self, seconds: float) -> None:
        self.world.run(MAX_EVENTS, max(0.0, seconds))

    def until(self, condition: Callable[[], object], seconds: float = 30.0) -> None:
        met = condition() or self.world.run(MAX_EVENTS, seconds, lambda: bool(condition()))
        assert met, f"the condition was not met within {seconds:g} s of virtual time"

    # -- members

    @property
    def leader(self) -> Process:
        self.until(self._admin.leader)
        leader = self._admin.leader()
        assert leader is not None
        return leader

    @property
    def followers(self) -> list[Process]:
        leader = self.leader
        return [member for member in self.members if member is not leader]

    def on[T](self, member: Process, work: Callable[[Node], Awaitable[T]]) -> T:
        """Runs `work` on the member's event loop and returns its result."""

        async def run() -> T:
            assert member.node is not None
            return await work(member.node)

        task = member.loop.create_task(run())
        self.until(task.done)
        result: T = task.result()
        return result

    def transfer(self, target: Process) -> None:
        assert target.node is not None
        node_id = target.node.node_id
        self.on(self.leader, lambda node: node.transfer(node_id, 5.0))

    def pause(self, member: Process, seconds: float) -> None:
        """Stops the member's process for that long, as SIGSTOP and SIGCONT would."""
        member.loop.pause()
        self.sleep(seconds)
        member.loop.resume()

    def isolate(self, member: Process) -> None:
        others = [other.name for other in self.members if other is not member]
        self.network.cut = {pair for other in others for pair in ((member.name, other), (other, member.name))}

    def has_key(self, key: str) -> bool:
        """Whether the key exists on the member that has applied the most entries."""
        newest = max((member.state for member in self.members if member.state), key=lambda one: one.applied.index)
        with newest.reader() as trees:
            return get(trees, key.encode()) is not None

    # -- requests

    def send(self, member: Process, method: str, target: str, body: Any = None, **headers: str) -> Call:
        """Starts a request. In the name of a header, an underscore stands for a hyphen."""
        call = Call(self.world, self.now)
        pairs = tuple((name.replace("_", "-").encode(), value.encode()) for name, value in headers.items())
        content = b"" if body is None else body if isinstance(body, bytes) else msgspec.json.encode(body)
        exchange = Exchange(member, Request(method, target, pairs, (content,)), call.respond, call)
        member.loop.call_soon(exchange.begin, member.api)
        call.disconnect = lambda: member.loop.call_soon(exchange.leave)
        return call

    def finish(self, call: Call, seconds: float = 30.0) -> Call:
        self.until(lambda: call.finished_at is not None, seconds)
        return call

    def call(self, member: Process, method: str, target: str, body: Any = None, **headers: str) -> Call:
        """Sends a request and waits for its response."""
        return self.finish(self.send(member, method, target, body, **headers))

    def lease_key(self, key: str, ttl_seconds: float) -> str:
        """Writes a key with a lease of its own and returns the lease."""
        if self.grants_leases:
            lease: str = self.call(self.leader, "POST", "/v1/leases", {"ttl_seconds": ttl_seconds}).json["lease"]
            call = self.call(self.leader, "PUT", f"/v1/kv/{key}?lease={lease}", b"value")
        else:
            call = self.call(self.leader, "PUT", f"/v1/kv/{key}?ttl_seconds={ttl_seconds}", b"value")
            lease = call.json["lease"]
        assert call.status == 201, call
        return lease


@contextmanager
def running_cluster(
    seed: int,
    size: int = 3,
    machine: MachineFactory | None = None,
    prepare: Callable[[ScriptedCluster], None] = lambda _: None,
    **settings: Any,
) -> Iterator[ScriptedCluster]:
    """Yields a bootstrapped cluster. Without `machine`, the members run the key-value store.

    `prepare` is called before the members start. `settings` overrides fields of each member's NodeSettings and Tuning.
    """
    with (
        tempfile.TemporaryDirectory(prefix="oarlock-simulation-", dir=MEMORY) as root,
        patch.object(process, "RATES", (1.0,)),
    ):
        gc.collect()
        gc.disable()  # the `finally` of a discarded coroutine must not run during an event of another cluster
        cluster = ScriptedCluster(seed, Path(root), size, machine)
        for member in cluster.members:
            member.settings.update(settings)
        try:
            with coverage.LogTap(cluster.world), process.tracking_lmdb():
                try:
                    prepare(cluster)
                    cluster.bootstrap()
                    yield cluster
                finally:
                    for member in cluster.members:
                        if member.up:
                            member.kill()
        finally:
            gc.enable()
