"""The operator's watches over a real API server: what wakes a loop, and what happens when a watch ends."""

import asyncio
import random

from tests.apiserver.conftest import Port
from tests.apiserver.server import ApiServer
from tests.apiserver.support import Passes, cluster, manifest, until

from oarlock_operator import names
from oarlock_operator.manager import watches
from oarlock_operator.manager.loops import Loops


async def test_changes_during_an_api_server_outage_wake_the_reconcile_loop(real: Port, server: ApiServer) -> None:
    """All but a deletion, which a pass finds out by itself."""
    found: dict[str, Passes] = {}
    loops = Loops(lambda _, name, __: found.setdefault(name, Passes()), monotonic=lambda: 0.0, rng=random.Random())
    watching = asyncio.create_task(watches.run_watches(loops, loops.stop, real.namespace))
    try:
        await real.kube.apply(cluster(real, 3))
        await until(lambda: "demo" in found and found["demo"].woken == 1)
        labels = {"metadata": {"labels": {names.CLUSTER_LABEL: "demo"}}}
        spec = {"containers": [{"name": "oarlock", "image": "a:1"}]}
        await real.kube.create(manifest(real, "v1", "Pod", "demo-0", spec=spec, **labels))
        await until(lambda: found["demo"].woken == 2)

        server.stop()
        server.start()
        await asyncio.to_thread(server.wait)
        await real.kube.apply(cluster(real, 5))
        another = cluster(real)
        another["metadata"]["name"] = "another"
        await real.kube.create(another)
        await until(lambda: "another" in found and found["demo"].woken > 2)
    finally:
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)
    assert found["demo"].closed, "each loop gives its Lease back at the end"
