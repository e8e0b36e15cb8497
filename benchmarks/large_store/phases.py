"""Takes one member through the life of a large store, and records the figures of each phase."""

import asyncio
import contextlib
import pathlib
import time
import traceback
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass

from benchmarks.etcd_api.clients import output_of, started
from benchmarks.harness.clusters import System
from benchmarks.harness.load_generators import LoadFailed
from benchmarks.harness.probes import accepts, disk_usage, stable_disk_usage
from benchmarks.large_store import usage
from benchmarks.large_store.objects import Objects, keys_for
from benchmarks.large_store.results import Figures

SAMPLE_SECONDS = 0.05
PROBE_SECONDS = 0.02
LARGE_VALUES = (500_000, 1 << 20, 1_400_000)


@dataclass(frozen=True)
class Plan:
    gigabytes: float
    overwrites: int  # the number of times that 10% of the keys are overwritten
    kills: int

    @property
    def phase_limit_seconds(self) -> float:
        return 120 + 300 * self.gigabytes

    def scaled(self, seconds: float) -> float:
        """Shortens a duration for a store of less than 1 GB, which serves only to test the benchmark."""
        return seconds * min(1, 0.05 + self.gigabytes)


class Phases:
    """`save(phase, figures)` is called after each phase. The figures of a failed phase are None."""

    def __init__(
        self, system: System, plan: Plan, iterations: pathlib.Path, save: Callable[[str, Figures | None], None]
    ) -> None:
        (self._name,) = system.names
        self._system, self._plan, self._iterations, self._save = system, plan, iterations, save
        self._directory = system.directory(self._name)
        self._objects = Objects(system.url(self._name), keys_for(plan.gigabytes))

    async def run(self) -> None:
        """Runs all phases. Filling takes long, so a later failure ends the run only if the member no longer serves."""
        async with self._phase("fill") as figures:
            figures["bytes"] = await self._objects.run("fill-objects")
        failures = []
        for step in (self._overwrite, self._kill, self._read, self._delete, self._defragment):
            try:
                await step()
            except (LoadFailed, TimeoutError) as error:
                traceback.print_exc()
                failures.append(error)
                await asyncio.wait_for(accepts(self._system, self._name), 30)
        if failures:
            raise failures[0]

    async def _overwrite(self) -> None:
        objects = self._objects
        async with self._phase("overwrite") as figures:
            figures["bytes"] = 0
            for seed in range(self._plan.overwrites):
                written = await objects.run(f"overwrite-objects --total={objects.keys // 10} --seed={seed}")
                figures["bytes"] += written
                figures["history_bytes"] = written
                figures["steady_disk_bytes"] = disk_usage(self._directory)
                await objects.run("compact")
        async with self._phase("large puts"):
            await self._put_large_values()

    async def _kill(self) -> None:
        """Kills the member after writes of different durations, because the length of the replay depends on them."""
        for number in range(1, self._plan.kills + 1):
            writes = f"overwrite-objects --total={min(self._objects.keys, 100_000)} --seed={100 + number} --duration=1m"
            async with started(*self._objects.command(writes)) as load:
                await asyncio.sleep(self._plan.scaled(2 + 0.7 * number))
                if load.returncode is not None:
                    raise LoadFailed((await load.communicate())[0].decode())
                self._system.kill(self._name)
            await asyncio.to_thread(usage.sync_files, self._directory, evict=True)
            started_at = time.monotonic()
            self._system.start(self._name)
            async with self._phase(f"restart {number}", is_start=True) as figures:
                await accepts(self._system, self._name, PROBE_SECONDS)
                await self._objects.run("read-objects --total=1 --page-size=1")
                figures["serving_seconds"] = time.monotonic() - started_at
            if number < self._plan.kills:
                await self._warm_cache()

    async def _read(self) -> None:
        async with self._phase("cold reads") as figures:
            figures["bytes"] = await self._objects.run("read-objects --total=500 --page-size=1 --clients=64")
            figures["bytes"] += await self._objects.run("read-objects --total=4 --page-size=500 --clients=1")
        async with self._phase("cold count"):
            await self._objects.run("count-objects")

    async def _delete(self) -> None:
        await self._warm_cache()
        async with self._phase("delete") as figures:
            figures["remaining_bytes"] = await self._objects.run("delete-objects")
            await self._objects.run("compact")
        async with self._phase("large puts after the delete"):
            await self._put_large_values()

    async def _defragment(self) -> None:
        async with self._phase("defragment") as figures:
            await self._objects.run("compact")
            await self._objects.run("defragment")
            figures["settled_disk_bytes"] = await stable_disk_usage(self._directory, 2 + self._plan.scaled(3))

    async def _put_large_values(self) -> None:
        for size in LARGE_VALUES:
            await output_of(*self._objects.command(f"put --total=8 --val-size={size} --key-space-size=1 --clients=1"))

    async def _warm_cache(self) -> None:
        """Undoes the eviction, so that every system continues with the cache that it had before the kill."""
        await asyncio.to_thread(usage.read_files, self._directory)

    @contextlib.asynccontextmanager
    async def _phase(self, name: str, *, is_start: bool = False) -> AsyncIterator[Figures]:
        """Measures the block. Loop iterations do not count during a start, when the member imports its modules."""
        pid, started_at = self._system.pid(self._name), time.monotonic()
        before = {} if is_start else usage.process_counters(pid)
        device_before = usage.device_written_bytes(self._directory)
        figures: Figures = {"anonymous_bytes": 0, "peak_disk_bytes": 0}
        try:
            async with asyncio.timeout(self._plan.phase_limit_seconds) as limit:
                sampling = asyncio.create_task(self._sample(pid, figures, limit))
                try:
                    yield figures
                finally:
                    sampling.cancel()
        except BaseException:
            self._save(name, None)
            raise
        figures["seconds"] = time.monotonic() - started_at
        figures |= {key: value - before.get(key, 0) for key, value in usage.process_counters(pid).items()}
        if not is_start:
            await asyncio.sleep(SAMPLE_SECONDS)  # The last iteration is recorded after it has sent its response.
            figures |= usage.longest_iteration(self._iterations, started_at)
        await asyncio.to_thread(usage.sync_files, self._directory)
        if device_before is not None and (device_after := usage.device_written_bytes(self._directory)):
            figures["device_bytes"] = device_after - device_before
        self._save(name, figures)

    async def _sample(self, pid: int, figures: Figures, limit: asyncio.Timeout) -> None:
        """Records the peaks. If the server exits, it ends the phase, because etcd's client would wait forever."""
        while not usage.has_exited(pid):
            figures["anonymous_bytes"] = max(figures["anonymous_bytes"], usage.anonymous_bytes(pid))
            figures["peak_disk_bytes"] = max(figures["peak_disk_bytes"], disk_usage(self._directory))
            await asyncio.sleep(SAMPLE_SECONDS)
        print("The server has exited.", flush=True)
        limit.reschedule(0)
