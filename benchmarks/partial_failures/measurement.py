"""Runs the client against a cluster, and injects the fault of one scenario.

A lasting fault ends only after the client's last call, so no call succeeds only because the run has ended.
"""

import asyncio
import contextlib
import pathlib
import time

from benchmarks.harness.clusters import System
from benchmarks.harness.load_generators import LoadFailed
from benchmarks.harness.rounds import wait_for_idle_host
from benchmarks.large_store.usage import has_exited
from benchmarks.noisy_clients.measurement import highest_term, quiet_client
from benchmarks.partial_failures.results import Run, figures_of
from benchmarks.partial_failures.scenarios import Scenario
from benchmarks.partial_failures.systems import Hardware
from tests.chaos.namespaces import BRIDGE_ADDRESS

IDLE_WAIT_SECONDS = WARM_UP_SECONDS = 2
STALL_RUN_SECONDS = 20  # This leaves a lease enough time to expire after a stall.
CLIENT_FLAGS = (
    f"--source={BRIDGE_ADDRESS}",
    "--failover",
    "--kinds=put,get",  # With three kinds, the round robin would send each kind to only one member.
    "--interval=50ms",  # With fewer puts, a member could keep all entries of a run in memory while its disk hangs.
    "--timeout=10s",  # This exceeds the request timeouts of both systems.
    "--lease-seconds=10",
    "--val-size=4096",  # Every put needs large packets.
)


async def measure(system: System, hardware: Hardware, scenario: Scenario, seconds: int, logs: pathlib.Path) -> Run:
    """Raises LoadFailed if the cluster was unhealthy before the fault, or if the fault did not take effect."""
    urls = [system.url(name) for name in system.names]
    seconds = STALL_RUN_SECONDS if scenario.stall_seconds else seconds
    await wait_for_idle_host(IDLE_WAIT_SECONDS)
    async with asyncio.timeout(seconds + 60), quiet_client(urls, logs, *CLIENT_FLAGS) as finish:
        first_term, leader = await highest_term(urls), await system.leader()
        await asyncio.sleep(WARM_UP_SECONDS)
        if not first_term or await highest_term(urls) != first_term:
            raise LoadFailed("the cluster had no stable leader before the fault; repeat the run on an idle host")
        victims = {name: system.pid(name) for name in scenario.victims(system.names, leader)}
        with contextlib.ExitStack() as fault:
            verify, started_at = fault.enter_context(scenario.fault(hardware, victims)), time.time()
            await asyncio.sleep(scenario.stall_seconds or seconds)
            verifying = asyncio.create_task(asyncio.to_thread(verify))
            if scenario.stall_seconds:
                await verifying
                fault.close()
                await asyncio.sleep(seconds - scenario.stall_seconds)
            output, last_term, evidence = await asyncio.gather(finish(), highest_term(urls), verifying)
    for name, found in evidence.items():
        if not found.took_effect:
            raise LoadFailed(f"the fault did not have its intended effect on member {name}: {found.text}")
    start = started_at - output.began_unix_seconds
    return Run(
        seconds=seconds,
        leader=leader,
        evidence={name: found.text for name, found in evidence.items()},
        elections=last_term - first_term if last_term else None,
        exited_members=sum(has_exited(system.pid(name)) for name in system.names),
        client=figures_of(output, start, start + seconds),
    )
