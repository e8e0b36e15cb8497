"""Measures what a continuous backup costs, and how fast it is restored. It requires root and Go.

    python -m benchmarks.archive log            three members under small puts
    python -m benchmarks.archive large --gb 3   one member with a large store

The archive is in a real S3 server on this host, and is encrypted.
"""

import argparse
import asyncio
import contextlib
import json
import statistics
import time
from collections.abc import AsyncIterator, Callable

import pyrage
from benchmarks.etcd_api.clients import benchmark_tool, output_of, parse_benchmark, started
from benchmarks.harness.clusters import Oarlock, compile_sources, running
from benchmarks.large_store.objects import Objects, keys_for
from benchmarks.large_store.usage import anonymous_bytes, process_counters
from benchmarks.report import page
from tests.s3 import server
from tests.support.archives import ArchiverProcess, archiving
from tests.support.process_cluster import OARLOCK, free_ports

URL = "s3://archives/bench"
ROUNDS, PUTS = 10, 20_000


class Site:
    def __init__(self, system: Oarlock, s3: server.Server) -> None:
        self.system, self.root, identity = system, system.cluster.root, pyrage.x25519.Identity.generate()
        (self.root / "key").write_text(str(identity))
        self._recipient = str(identity.to_public())
        self._environment = {
            **s3.environment,
            "AWS_ENDPOINT_URL": s3.url,
            "TMPDIR": str(self.root),
            "OARLOCK_ARCHIVE_IDENTITY": str(self.root / "key"),
            "OARLOCK_TOKEN_FILE": str(system.cluster.token_file),
            "OARLOCK_PEERS": ",".join(member.peer_url for member in system.cluster.members.values()),
        }

    def archiving(self, url: str) -> contextlib.AbstractContextManager[ArchiverProcess]:
        return archiving(url, self.root, self._environment, "--encrypt-to", self._recipient)

    def member_seconds(self) -> float:
        return sum(cpu_seconds(self.system.pid(name)) for name in self.system.names)

    async def put(self) -> float:
        """Returns the members' CPU time for one round, including the second in which an archiver reads its end."""
        endpoint = f"--endpoints={self.system.url(await self.system.leader())}"
        options = f"put --clients=64 --conns=8 --key-size=16 --val-size=256 --key-space-size=10000 --total={PUTS}"
        before = self.member_seconds()
        parse_benchmark(await output_of(benchmark_tool(), endpoint, *options.split()))
        await asyncio.sleep(1.1)
        return self.member_seconds() - before

    async def extract(self) -> tuple[float, int, int]:
        """Returns the duration and the peak memory of a restore of the latest point, and its revision."""
        variables, started_at = [f"{name}={value}" for name, value in self._environment.items()], time.monotonic()
        command = ["env", *variables, *OARLOCK, "archive", "extract", URL, self.root / "backup", "--latest", "--json"]
        async with started(*command) as process, peak_memory(process.pid) as peak:
            output = (await process.communicate())[0].decode()
        assert process.returncode == 0, output
        return time.monotonic() - started_at, peak(), json.loads(output.splitlines()[-1])["revision"]


def cpu_seconds(pid: int) -> float:
    return process_counters(pid)["cpu_seconds"]


@contextlib.asynccontextmanager
async def peak_memory(pid: int) -> AsyncIterator[Callable[[], int]]:
    samples = [0]

    async def sample() -> None:
        while True:
            samples.append(anonymous_bytes(pid))
            await asyncio.sleep(0.1)

    task = asyncio.create_task(sample())
    try:
        yield lambda: max(samples)
    finally:
        task.cancel()


async def measure_log(site: Site) -> dict[str, str]:
    await site.put()
    ratios, archiver_seconds = [], 0.0
    with site.archiving(URL) as archiver:
        archiver.catch_up()
        archiver.stop()
        for turn in range(ROUNDS):
            seconds = {}
            for is_following in (True, False) if turn % 2 else (False, True):
                if not is_following:
                    seconds[False] = await site.put()
                    continue
                archiver.start()
                archiver.catch_up()
                before = cpu_seconds(archiver.process.pid)
                seconds[True] = await site.put()
                archiver_seconds += cpu_seconds(archiver.process.pid) - before
                archiver.stop()
            ratios.append(seconds[True] / seconds[False])
        (base,) = archiver.events("archive_base_stored")[-1:]
    await site.system.close()
    duration, _, revision = await site.extract()
    low, median, high = statistics.quantiles(ratios, n=4)
    puts = revision - base["revision"]
    return {
        "Members' CPU time per put with an archiver, relative to none": f"{median:.3f} ({low:.3f} to {high:.3f})",
        "The archiver's CPU time per put": f"{archiver_seconds / ROUNDS / PUTS * 1e6:.0f} µs",
        f"Replay of {puts:,} puts, including the whole `extract` command": f"{puts / duration:,.0f}/s",
    }


async def measure_large(site: Site, gigabytes: float) -> dict[str, str]:
    objects = Objects(site.system.url(site.system.names[0]), keys_for(gigabytes))
    await objects.run("fill-objects")
    before, started_at = site.member_seconds(), time.monotonic()
    with site.archiving(URL) as archiver:
        async with peak_memory(archiver.process.pid) as peak:
            await asyncio.to_thread(archiver.catch_up, 3600)
            base_seconds, member_seconds = time.monotonic() - started_at, site.member_seconds() - before
            archiver_seconds = cpu_seconds(archiver.process.pid)
            await objects.run(f"overwrite-objects --total={objects.keys // 10} --seed=1")
            assert not (await asyncio.to_thread(archiver.catch_up, 600))["gaps"]
    await site.system.close()
    duration, memory, _ = await site.extract()
    return {
        f"Time to store a base of {gigabytes:g} GB": f"{base_seconds:.0f} s",
        "CPU time of that base, on the member and the archiver": f"{member_seconds:.0f} s and {archiver_seconds:.0f} s",
        "Peak memory of the archiver and its child process": f"{peak() / 1e6:.0f} MB",
        "Time to extract that base and the overwrites of a tenth of its keys": f"{duration:.0f} s",
        "Peak memory of `extract`": f"{memory / 1e6:.0f} MB",
    }


class LargeOarlock(Oarlock):
    options = ("--retain-snapshots", "never")


async def measure(part: str, gigabytes: float) -> dict[str, str]:
    async with running(Oarlock) if part == "log" else running(LargeOarlock, 1) as system:
        with server.serving(system.cluster.root / "s3", free_ports(1)[0], "archives") as s3:
            site = Site(system, s3)
            return await (measure_log(site) if part == "log" else measure_large(site, gigabytes))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", nargs="?", choices=("log", "large"), default="log")
    parser.add_argument("--gb", type=float, default=3, help="the size of the large store (default: 3)")
    parser.add_argument("--write", action="store_true", help="replace this part's table in benchmarks/README.md")
    arguments = parser.parse_args()
    compile_sources()
    rows = asyncio.run(measure(arguments.part, arguments.gb))
    table = "\n".join(
        ["| Measurement | Result |", "|---|---|", *(f"| {name} | {text} |" for name, text in rows.items())]
    )
    print(table)
    if arguments.write:
        page.replace_table(f"archive-{arguments.part}", f"{page.caption()}\n\n{table}")


if __name__ == "__main__":
    main()
