"""Gives a simulated archiver's Deployment a Pod, which responds with `Sim.archiver_status`."""

from typing import TYPE_CHECKING

from tests.operator.fake.api_server import FakeKube

from oarlock.wire.archive_models import ArchiverStatus
from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.archiver.observe import ArchiverObserver

if TYPE_CHECKING:
    from tests.operator.fake.cluster import Sim

READY_POD = {"phase": "Running", "podIP": "192.0.2.1", "conditions": [{"type": "Ready", "status": "True"}]}


class _KubeWithArchivers(FakeKube):
    """The Pod is not in `Sim.objects`, because the simulated kubelet treats every Pod as a member."""

    async def list(self, api: str, kind: str, namespace: str, selector: str = "", fields: str = "") -> list[Manifest]:
        assert (kind, selector.partition("=")[0]) == ("Pod", names.ARCHIVER_OF_LABEL)
        await self.sim.before("list", kind, "")
        return [
            {"metadata": live["spec"]["template"]["metadata"] | {"name": "archiver-x"}, "status": self.sim.archiver_pod}
            for live in self.sim.seen_all("Deployment")
            if live["spec"]["replicas"]
        ]


def archiver_observer(sim: Sim) -> ArchiverObserver:
    async def fetch_status(ip: str) -> ArchiverStatus | None:
        return sim.archiver_status

    return ArchiverObserver(_KubeWithArchivers(sim), "oarlock/operator:test", fetch_status, lambda: sim.now)
