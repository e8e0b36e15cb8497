"""Statuses on a real API server: field managers, preconditions, and the columns of `kubectl get`."""

import base64
from datetime import UTC, datetime
from typing import Any

import pytest
from tests.apiserver.conftest import Port
from tests.apiserver.process_support import install, until
from tests.apiserver.server import ApiServer
from tests.apiserver.support import cluster, manifest, raftuser
from tests.operator.manager.support import ends, operator

from oarlock_operator import names
from oarlock_operator.controller import reconcile_errors


def row(server: ApiServer, real: Port, plural: str, name: str) -> dict[str, object]:
    """Returns what `kubectl get` prints, by column."""
    path = f"/apis/{names.API_VERSION}/namespaces/{real.namespace}/{plural}/{name}"
    table = server.http.get(path, headers={"Accept": "application/json;as=Table;v=v1;g=meta.k8s.io"}).json()
    return dict(zip((one["name"] for one in table["columnDefinitions"]), table["rows"][0]["cells"], strict=True))


async def test_reconcile_error_keeps_the_other_status_fields_and_is_later_overwritten(
    real: Port, server: ApiServer
) -> None:
    made, now = await real.kube.create(cluster(real)), datetime.now(UTC)
    good = [
        {**one.model_dump(by_alias=True), "status": "True", "reason": "Fine"}
        for one in reconcile_errors.build_conditions(made, ValueError(), now)
    ]
    status = manifest(real, names.API_VERSION, names.KIND, "demo", status={"leader": "demo-0", "conditions": good})
    await real.kube.apply(status, manager=names.STATUS_MANAGER, subresource="status")
    await reconcile_errors.report(real.kube, real.namespace, "demo", made["metadata"]["uid"], ValueError("a bug"), now)
    found = row(server, real, names.PLURAL, "demo")
    assert (found["Leader"], found["Status"], found["Progress"]) == ("demo-0", "ReconcileError", "ReconcileError")
    stored = await real.kube.apply(status, manager=names.STATUS_MANAGER, subresource="status")
    assert stored["status"]["conditions"] == good


async def test_users_follow_their_cluster_and_copied_secrets_are_detached(
    real: Port, server: ApiServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cluster never gets a leader here, like a copy that has not been made independent yet."""

    async def reason(expected: str) -> None:
        await until(lambda: row(server, real, names.USER_PLURAL, "web")["Reason"] == expected)

    async def texts(name: str) -> dict[str, str]:
        live = await real.kube.get("v1", "Secret", real.namespace, name) or {}
        return {key: base64.b64decode(value).decode() for key, value in live["data"].items()}

    monkeypatch.setenv("OARLOCK_OPERATOR_WATCH_NAMESPACE", real.namespace)
    tokens = {"web": f"raftuser.prod.web.{'x' * 43}", "demo-client-admin": f"{names.ADMIN_TOKEN}.{'x' * 43}"}
    for name, token in tokens.items():
        secret = manifest(real, "v1", "Secret", name)
        secret["metadata"]["annotations"] = {names.DESIRED_ANNOTATION: "0"}
        await real.kube.create({**secret, "stringData": {"token": token, "endpoint": "https://demo.prod.svc:2379"}})
    await real.kube.create(raftuser(real))
    async with operator(server.kubeconfig) as process:
        await reason("ClusterNotFound")
        made = await real.kube.create({**cluster(real), "spec": {"auth": {}}})
        await reason("TokenPending")
        for name, token in tokens.items():
            found = await texts(name)
            assert found["endpoint"] == f"https://demo.{real.namespace}.svc:2379"
            assert found["token"] != token
        await real.kube.delete(made, unchanged=False)
        await reason("ClusterNotFound")
        await ends(process)


@pytest.mark.long
async def test_pods_that_a_limit_range_rejects_are_reported_until_the_spec_fits(own: ApiServer) -> None:
    """With the real StatefulSet controller, whose Event is the only trace of the rejection."""
    await install(own)
    controllers = ("--controllers=statefulset", "--leader-elect=false", "--secure-port=0")
    own.run("kube-controller-manager", f"--kubeconfig={own.kubeconfig}", *controllers)
    limits = {"limits": [{"type": "Container", "max": {"memory": "384Mi"}}]}
    own.make("/api/v1/namespaces/default/limitranges", {"metadata": {"name": "small"}, "spec": limits})
    path = f"/apis/{names.API_VERSION}/namespaces/default/{names.PLURAL}"

    def asking(memory: str) -> dict[str, Any]:
        resources = {"requests": {"memory": memory}, "limits": {"memory": memory}}
        meta, spec = {"name": "demo"}, {"replicas": 1, "resources": resources}
        return {"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": meta, "spec": spec}

    def rejected() -> list[str]:
        conditions = own.http.get(f"{path}/demo").json().get("status", {}).get("conditions", ())
        return [one["message"] for one in conditions if one["reason"] == "PodsRefused"]

    own.make(path, asking("1Gi"))
    async with operator(own.kubeconfig) as process:
        await until(rejected)
        assert "maximum memory usage per Container is 384Mi" in rejected()[0]
        merge = {"content-type": "application/merge-patch+json"}
        own.http.patch(f"{path}/demo", json=asking("256Mi"), headers=merge).raise_for_status()
        await until(lambda: own.http.get("/api/v1/namespaces/default/pods/demo-0").is_success and not rejected())
        await ends(process)
