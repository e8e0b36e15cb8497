"""The operator's process on a real API server: it restarts when it can no longer watch."""

import asyncio
import pathlib
from typing import Any

import httpx
import pytest
from tests.apiserver.process_support import DEFINITIONS, install, until
from tests.apiserver.server import ApiServer
from tests.operator.manager.support import ends, operator
from tests.support.process_cluster import free_ports
from tools.kube.prepare import kubeconfig

from oarlock_operator import names

pytestmark = pytest.mark.long


RBAC = "/apis/rbac.authorization.k8s.io/v1"


async def uninstall(own: ApiServer, plural: str) -> None:
    path = f"{DEFINITIONS}/{plural}.{names.GROUP}"
    own.http.delete(path).raise_for_status()
    await until(lambda: own.http.get(path).status_code == 404)


async def manages_a_new_cluster(own: ApiServer, name: str) -> None:
    path = f"/apis/{names.API_VERSION}/namespaces/default/{names.PLURAL}"
    own.make(path, {"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": {"name": name}, "spec": {}})
    await until(lambda: own.http.get(f"{path}/{name}").json().get("status", {}).get("conditions"))


async def exits(process: asyncio.subprocess.Process) -> str:
    """Waits until the process exits with status 1, and returns its log."""
    async with asyncio.timeout(90):
        _, log = await process.communicate()
    assert process.returncode == 1, log.decode()
    assert b"operator_restarting" in log
    return log.decode()


async def test_the_operator_exits_when_the_definition_of_clusters_is_deleted(own: ApiServer) -> None:
    await install(own)
    async with operator(own.kubeconfig) as process:
        await manages_a_new_cluster(own, "before")
        await uninstall(own, names.PLURAL)
        await exits(process)
    async with operator(own.kubeconfig) as process:
        await install(own)
        await manages_a_new_cluster(own, "after")
        await ends(process)


async def test_the_operator_exits_when_a_missing_definition_is_installed(own: ApiServer) -> None:
    await install(own)
    await uninstall(own, names.BACKUP_PLURAL)
    async with operator(own.kubeconfig) as process:
        await manages_a_new_cluster(own, "without-backups")
        await install(own)
        assert "raftbackups.oarlock.dev is served now" in await exits(process)


async def test_the_probes_fail_when_a_watch_loses_its_permission(own: ApiServer, tmp_path: pathlib.Path) -> None:
    """RaftClusters remain readable, so only the watch of pods shows the fault."""
    await install(own)
    accounts, (port,) = "/api/v1/namespaces/default/serviceaccounts", free_ports(1)
    own.make(accounts, {"metadata": {"name": "operator"}})
    token = own.http.post(f"{accounts}/operator/token", json={"spec": {}}).json()["status"]["token"]
    kubeconfig(tmp_path / "config", own.url, own.state / "pki", token=token)
    others = {"apiGroups": [names.GROUP, "apps", "policy", "coordination.k8s.io", "networking.k8s.io", "batch"]}
    core = ["persistentvolumeclaims", "secrets", "services", "events"]

    def role(*more: str) -> dict[str, Any]:
        rules = [{**others, "resources": ["*"]}, {"apiGroups": [""], "resources": [*core, *more]}]
        return {"metadata": {"name": "operator"}, "rules": [{**rule, "verbs": ["*"]} for rule in rules]}

    def probe(path: str) -> httpx.Response:
        return httpx.get(f"http://127.0.0.1:{port}/{path}", trust_env=False, timeout=30)

    own.make(f"{RBAC}/clusterroles", role("pods"))
    subjects = [{"kind": "ServiceAccount", "name": "operator", "namespace": "default"}]
    binding = {"metadata": {"name": "operator"}, "roleRef": {"kind": "ClusterRole", "name": "operator"}}
    own.make(f"{RBAC}/clusterrolebindings", {**binding, "subjects": subjects})
    async with operator(tmp_path / "config", port) as process:
        assert process.stderr is not None
        reading = asyncio.create_task(process.stderr.read())
        await manages_a_new_cluster(own, "permitted")
        assert probe("healthz").status_code == 200
        own.http.put(f"{RBAC}/clusterroles/operator", json=role()).raise_for_status()
        own.stop()  # an open watch is not authorized again
        own.start()
        await asyncio.to_thread(own.wait)
        await until(lambda: "watch of pods with status 403" in probe("healthz").text)
        assert probe("healthz").status_code == 503
        await until(lambda: "watch of pods with status 403" in probe("readyz").text)
        path = f"/apis/{names.API_VERSION}/namespaces/default/{names.PLURAL}/permitted"
        await until(lambda: 'cannot list resource \\"pods\\"' in own.http.get(path).text)
        reading.cancel()
