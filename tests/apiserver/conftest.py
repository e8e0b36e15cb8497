"""One API server for the session, with the custom resource; and the operator's port to it, or to the tests' model."""

import itertools
import pathlib
import subprocess
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
from tests.apiserver.server import ApiServer
from tests.operator.fake import api_server
from tests.operator.fake.cluster import OpenSim
from tests.operator.oracles import OperatorView

from oarlock_operator import crd, names
from oarlock_operator.k8s.client import Kube, KubeClient

ROOT = pathlib.Path(__file__).resolve().parents[2]
NUMBERS = itertools.count()


@dataclass(frozen=True)
class Port:
    """The operator's port to Kubernetes, and a namespace in which nothing is yet."""

    kube: Kube
    namespace: str


@pytest.fixture(scope="session")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiServer]:
    built = subprocess.run(["bash", ROOT / "tools/kube/build.sh"], check=True, stdout=subprocess.PIPE, text=True)
    running = ApiServer(pathlib.Path(built.stdout.strip()), tmp_path_factory.mktemp("apiserver"))
    try:
        running.start()
        running.wait()
        for plural, definition in crd.DEFINITIONS.items():
            running.make("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition())
            while running.http.get(f"/apis/{names.API_VERSION}/{plural}").status_code != 200:
                time.sleep(0.05)
        yield running
    finally:
        running.stop()


@pytest.fixture(scope="module")
def own(server: ApiServer, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiServer]:
    """A second API server, for the tests of one module that delete definitions or run controllers."""
    running = ApiServer(server.binaries, tmp_path_factory.mktemp("own"))
    try:
        running.start()
        running.wait()
        yield running
    finally:
        running.stop()


@pytest.fixture
async def real(server: ApiServer, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Port]:
    """As the operator connects."""
    monkeypatch.setenv("KUBECONFIG", str(server.kubeconfig))
    namespace = f"test-{next(NUMBERS)}"
    server.make("/api/v1/namespaces", {"metadata": {"name": namespace}})
    client = await KubeClient.connect()
    yield Port(client, namespace)
    await client.close()


@pytest.fixture
def model(monkeypatch: pytest.MonkeyPatch) -> Port:
    """What the scenarios use. What the operator may never ask for is judged there, not here."""
    asked = dict.fromkeys(("check_apply", "check_create", "check_delete", "check_eviction"), lambda *_, **__: None)
    monkeypatch.setattr(api_server, "oracles", SimpleNamespace(**asked))
    sim = OpenSim(nodes=0)
    sim.objects.clear()
    return Port(api_server.FakeKube(sim, OperatorView()), "default")


@pytest.fixture(params=["real", "model"])
def port(request: pytest.FixtureRequest) -> Port:
    """Both keep the same contract, or the scenarios prove nothing."""
    found: Port = request.getfixturevalue(request.param)
    return found
