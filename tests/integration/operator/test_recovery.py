"""The operator recovers a lost quorum of real members. Only Kubernetes is a model."""

import pathlib
from typing import Any

import pytest
from tests.integration.support.operator_harness import NAME, town

from oarlock_operator import names


@pytest.mark.long
@pytest.mark.timeout(400)
async def test_operator_recovers_a_cluster_of_three_from_the_last_disk(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with town(tmp_path, monkeypatch, 3) as sim:

        def status() -> dict[str, Any]:
            return dict(sim.objects[(names.KIND, NAME)]["status"])

        def available() -> str:
            return next(str(one["reason"]) for one in status()["conditions"] if one["type"] == "Available")

        await sim.until(sim.settled)
        url = f"http://{sim.address(names.pod(NAME, 0))}:{names.CLIENT_PORT}/v1/kv/a"
        assert (await sim.http.put(url, content=b"kept")).is_success
        before, last = status()["clusterID"], await sim.status(0)
        await sim.wipe(1)
        await sim.wipe(2)
        await sim.until(lambda: available() == "QuorumLost")

        sim.annotate(names.RECOVER_ANNOTATION, sim.objects[(names.KIND, NAME)]["metadata"]["uid"])
        await sim.until(lambda: (status().get("recovery") or {}).get("outcome") == "Recovered")
        await sim.until(sim.settled)
        assert status()["bootstrap"]["recoveredFrom"] == before != status()["clusterID"]
        configuration = (await sim.leader()).configuration
        assert configuration is not None
        assert len(configuration.voters) == 3
        assert last.node_id not in {m.id for m in configuration.voters}
        assert (await sim.http.get(url)).content == b"kept"
