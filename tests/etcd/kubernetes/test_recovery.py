"""Recovers deleted objects of a real kube-apiserver, with an undo and from an archive on a real S3 server."""

import asyncio
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import httpx
import pytest
from tests.apiserver.server import ApiServer
from tests.etcd.applications.processes import running, until
from tests.etcd.kubernetes.control_plane import MEMBERS, api_server, client_of, config_map, serving_etcd_api
from tests.etcd.kubernetes.informer import Informer, view_of
from tests.integration.support.commands import Argument, Shell
from tests.s3.server import serving
from tests.support.archives import ArchiverProcess, archiving
from tests.support.process_cluster import OPEN_BOOTSTRAP, ProcessCluster, cluster, free_ports

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]

ARCHIVE = "s3://archives/kubernetes"
NAMESPACE = "/api/v1/namespaces/shop"
CONFIG_MAPS = f"{NAMESPACE}/configmaps"


@dataclass
class ControlPlane:
    members: ProcessCluster
    shell: Shell
    archiver: ArchiverProcess
    server: ApiServer
    client: httpx.AsyncClient

    async def oarlock(self, *arguments: Argument) -> Any:
        return json.loads(await asyncio.to_thread(self.shell.output, *arguments, "--json"))

    async def get(self, path: str) -> Any:
        return (await self.client.get(path)).raise_for_status().json()

    async def create(self, name: str) -> int:
        created = (await self.client.post(CONFIG_MAPS, json=config_map(name, name))).raise_for_status().json()
        return int(created["metadata"]["resourceVersion"])

    async def objects(self) -> dict[str, Any]:
        """Returns the data of each ConfigMap by its UID."""
        return {item["metadata"]["uid"]: item["data"] for item in (await self.get(CONFIG_MAPS))["items"]}

    async def revision(self) -> int:
        return (await self.members.http.get(f"{self.url}/v1/kv?limit=1")).raise_for_status().json()["revision"]

    @property
    def url(self) -> str:
        return self.members.members["a"].client_url

    async def restore(self, backup: Path) -> None:
        """Destroys all members, and creates a new cluster at the same addresses."""
        first, *others = self.members.members.values()
        for member in (first, *others):
            member.kill()
            member.wipe()
        for member in (first, *others):
            member.start()
            await self.members.answering(member.name)
        await self.oarlock(*OPEN_BOOTSTRAP, "--from", backup, "--min-voters", "3", "--peer", first.peer_url)
        await self.members.reconfigure(*MEMBERS)
        await self.members.ready(*MEMBERS)


@pytest.fixture
async def plane(tmp_path: Path) -> AsyncIterator[ControlPlane]:
    with serving(tmp_path / "s3", free_ports(1)[0], "archives") as s3:
        async with cluster(tmp_path, *MEMBERS, options=["--keep-revisions=all"]) as members:
            await serving_etcd_api(members)
            shell = Shell.of(members).having(**s3.environment, AWS_ENDPOINT_URL_S3=s3.url, TMPDIR=str(tmp_path))
            flags = [f"--etcd-servers={shell.variables['OARLOCK_ENDPOINTS']}"]
            with archiving(ARCHIVE, tmp_path, dict(shell.variables), "--interval", "1s") as archiver:
                async with api_server(tmp_path, flags) as server, client_of(server) as client:
                    server.make("/api/v1/namespaces", {"metadata": {"name": "shop"}})
                    await asyncio.to_thread(archiver.wait_for, lambda status: status["latest_time"])
                    yield ControlPlane(members, shell, archiver, server, client)


async def moment() -> str:
    """Returns a time that is at least a millisecond before the next write."""
    now = datetime.now(UTC).isoformat()
    await asyncio.sleep(0.01)
    return now


async def test_undo_brings_back_1000_config_maps_with_their_uids(plane: ControlPlane, tmp_path: Path) -> None:
    """The first undo reads the cluster's history. The second reads the archive, after a compaction."""
    for start in range(0, 1000, 20):
        await asyncio.gather(*(plane.create(f"map-{number}") for number in range(start, start + 20)))
    before, time = await plane.objects(), await moment()
    undo = ("undo", "/registry/configmaps/shop/", "--time", time, "--only-deleted", "--yes")
    kubectl = [plane.server.binaries / "kt", "kubectl", f"--kubeconfig={plane.server.kubeconfig}", "-n", "shop"]
    kubectl += ["get", "configmaps", "--watch", "--output-watch-events", "--no-headers", "--chunk-size=0"]
    expected: list[list[str]] = []

    async def watch_reports(kind: str) -> None:
        expected.extend([kind, data["value"]] for data in before.values())
        await until(f"kubectl prints {kind}", lambda: watch.stdout.read_text().count("\n") >= len(expected))
        assert [line.split()[:2] for line in watch.lines()] == expected

    with running(kubectl, tmp_path / "kubectl", env={"HOME": str(tmp_path)}) as watch:
        await watch_reports("ADDED")
        for source in ((), ("--archive", ARCHIVE)):
            for _ in range(20):  # On a busy host, one request for all objects would time out.
                (await plane.client.delete(CONFIG_MAPS, params={"limit": 50})).raise_for_status()
            await watch_reports("DELETED")
            if source:
                compaction = {"revision": await plane.revision()}
                (await plane.members.http.post(f"{plane.url}/v1/compact", json=compaction)).raise_for_status()
                assert b"--archive" in (await asyncio.to_thread(plane.shell.run, *undo)).stderr
                await asyncio.to_thread(plane.archiver.catch_up)
            assert (await plane.oarlock(*undo, *source))["undone"] == 1000
            assert await plane.objects() == before
            assert len(set(view_of(await plane.get(CONFIG_MAPS)).values())) == 1000
            await watch_reports("ADDED")


async def test_a_deleted_namespace_is_restored_three_times(plane: ControlPlane, tmp_path: Path) -> None:
    async def namespace_is_gone() -> bool:
        return (await plane.client.get(NAMESPACE)).status_code == httpx.codes.NOT_FOUND

    async def informer_is_current() -> bool:
        return informer.view == view_of(await plane.get(CONFIG_MAPS))

    for number in range(20):
        await plane.create(f"map-{number}")
    before, namespace, time = await plane.objects(), await plane.get(NAMESPACE), await moment()
    informer, server = Informer(plane.client, CONFIG_MAPS), plane.server
    following = asyncio.create_task(informer.run())
    try:
        await until("the informer has listed the objects", informer_is_current)
        flags = ("--controllers=namespace", "--leader-elect=false", "--secure-port=0")
        server.run("kube-controller-manager", f"--kubeconfig={server.kubeconfig}", *flags)
        (await plane.client.delete(NAMESPACE)).raise_for_status()
        await until("the namespace is deleted", namespace_is_gone)
        await until("the informer has seen the deletions", lambda: not informer.view)
        await asyncio.to_thread(plane.archiver.catch_up)

        for attempt in range(3):
            server.stop()
            highest, backup = await plane.revision(), tmp_path / f"backup-{attempt}"
            await plane.oarlock("archive", "extract", ARCHIVE, backup, "--time", time)
            await plane.restore(backup)
            assert await plane.revision() > highest
            server.start()
            await asyncio.to_thread(server.wait)
            assert (await plane.objects(), await plane.get(NAMESPACE)) == (before, namespace)
            assert await plane.create(f"lost-in-the-next-restore-{attempt}") > highest
            await until("the informer has converged", informer_is_current)
        assert informer.violations == []
    finally:
        following.cancel()
