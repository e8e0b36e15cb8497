"""A real cluster under a real Prometheus with the alerts that we ship.

Rules of this module: what is asked is what is shipped, only the alerts wait shorter; one that fires before the fault,
or that nobody expects, fails the test. So each member has a disk of its own: what else the machine writes is no fault.
"""

import asyncio
import contextlib
import pathlib
import time
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence

import httpx
from tests.chaos.disks import Disk
from tests.chaos.scenario import ChaosCluster
from tests.e2e.prometheus import Prometheus, scraping
from tools.monitoring import alerts

NAMES = ("db-0", "db-1", "db-2")
FASTER = 60  # a minute is a second
MEBIBYTES, FEW = 100_000, 320  # of a disk: the load would fill only a small one within four hours


class Watched:
    def __init__(self, cluster: ChaosCluster, prometheus: Prometheus) -> None:
        self.cluster, self.prometheus = cluster, prometheus
        self.expected: set[str] = set()
        self.allowed: set[str] = set()  # Whether these alerts fire too depends on how long the fault lasts.

    async def firing(self, alerts: str = 'ALERTS{alertstate="firing"}') -> set[str]:
        """Each with its severity: `OarlockNoLeader critical`."""
        asked = f'label_join({alerts}, "alert", " ", "alertname", "severity")'
        return set(await asyncio.to_thread(self.prometheus.ask, asked, by="alert"))

    async def fired(self) -> set[str]:
        """Since the begin."""
        return await self.firing('max_over_time(ALERTS{alertstate="firing"}[1h])')

    async def fires(self, *names: str, seconds: float = 90) -> None:
        """All of these, and in the whole test no other."""
        self.expected |= set(names)
        await self._until(lambda now: set(names) <= now, f"{names} do not fire", seconds)

    async def calms(self, seconds: float = 90) -> None:
        """No alert at all."""
        await self._until(lambda now: not now, "an alert still fires", seconds)

    async def _until(self, true: Callable[[set[str]], bool], what: str, seconds: float) -> None:
        started_at = time.monotonic()
        while not true(now := await self.firing()):
            assert time.monotonic() < started_at + seconds, f"{what} after {seconds} s; there are {now or 'none'}"
            await asyncio.sleep(0.5)
        print(f"{', '.join(sorted(now)) or 'no alert'} after {time.monotonic() - started_at:.0f} s", flush=True)

    @contextlib.asynccontextmanager
    async def writing(self, size: int = 100, clients: int = 4) -> AsyncIterator[None]:
        """Clients put, one value after the other, whatever the answer is. Of few writes one slow one is over 1%."""

        async def puts(number: int) -> None:
            n = 0
            while True:
                member, n = list(self.cluster.members.values())[number % len(self.cluster.members)], n + 1
                with contextlib.suppress(httpx.HTTPError):
                    url = f"{member.client_url}/v1/kv/{number}/{n % 1000}"
                    await self.cluster.http.put(url, content=b"x" * size, timeout=5)
                await asyncio.sleep(0.05)

        tasks = [asyncio.create_task(puts(number)) for number in range(clients)]
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


@contextlib.asynccontextmanager
async def watched(
    root: pathlib.Path,
    *options: str,
    small: Collection[str] = (),
    jobs: Mapping[str, Mapping[str, str]] | None = None,
    faster: int = FASTER,
    python: Sequence[str] = (),
) -> AsyncIterator[Watched]:
    """Three members, of which no alert fires yet. `small`: whose disks are; `jobs`: what else Prometheus scrapes."""
    rules = root / "alerts.yaml"
    rules.write_text(alerts.rules(faster=faster))
    with contextlib.ExitStack() as mounted:
        sizes = {name: FEW if name in small else MEBIBYTES for name in NAMES}
        made = (Disk(root, name, kind="xfs", mebibytes=size) for name, size in sizes.items())
        cluster = ChaosCluster(root, options, None, {disk.name: mounted.enter_context(disk) for disk in made})
        cluster.python = python or cluster.python
        try:
            await cluster.begin(*NAMES)
            members = {name: member.ops_url.removeprefix("http://") for name, member in cluster.members.items()}
            with scraping(root, {"members": members, **(jobs or {})}, rules=[rules]) as prometheus:
                found = Watched(cluster, prometheus)
                await asyncio.to_thread(prometheus.until, "sum(oarlock_member_ready) == 3", bool)
                await asyncio.sleep(5)
                assert await found.firing() == set(), "before anything has happened"
                yield found
                fired = await found.fired() - found.allowed
                assert fired == found.expected, f"expected {found.expected}, fired {fired}"
        finally:
            await cluster.close()
