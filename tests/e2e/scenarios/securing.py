"""An open cluster is secured as docs/run/security.md describes, while Python and Go clients keep writing."""

import asyncio
import contextlib

import pytest
from tests.e2e import application
from tests.e2e.anonymous_client import check_closed
from tests.e2e.raftcluster import NO_AUTH, NO_TLS, Found
from tests.e2e.scenarios.tls import ROLL_SECONDS, speaks
from tests.e2e.service_clients import undisturbed_clients
from tests.etcd.restarts.workloads import GO, PYTHON

GO_USER = {
    "apiVersion": "oarlock.dev/v1alpha1",
    "kind": "RaftUser",
    "metadata": {"name": "go"},
    "spec": {"cluster": {"name": "three"}, "read": ["clients/"], "write": ["clients/"], "lock": ["clients/"]},
}


@pytest.mark.timeout(900)
async def test_an_open_cluster_is_secured_without_a_failed_call(found: Found) -> None:
    cluster = found("three", tls=NO_TLS, auth=NO_AUTH)
    cluster.request("PUT", "/v1/kv/kept", content="value").raise_for_status()

    def offer_tls_and_tokens() -> None:
        cluster.change(tls={"mode": "Permissive"}, auth={"enabled": False})
        speaks(cluster, "Permissive")
        cluster.kube.apply(GO_USER)
        application.deploy(cluster)
        cluster.kube.kubectl("wait", "raftuser/go", "--for=condition=Ready", "--timeout=60s")

    def require_both() -> None:
        cluster.change(tls={"mode": "Required"}, auth={"enabled": True})
        speaks(cluster, "Required")
        cluster.wait_for_reason("Secure", "Secured", ROLL_SECONDS)

    # The clients with credentials start before the anonymous clients stop, as in an application's rolling update.
    async with contextlib.AsyncExitStack() as with_credentials:
        async with undisturbed_clients(cluster, "anonymous/", clients=(GO, PYTHON)) as anonymous:
            anonymous.note("TLS and tokens are offered")
            await asyncio.to_thread(offer_tls_and_tokens)
            await asyncio.to_thread(with_credentials.enter_context, application.writing(cluster))
            go = await with_credentials.enter_async_context(
                undisturbed_clients(cluster, "go/", clients=(GO,), user="go")
            )
        go.note("TLS and tokens are required")
        await asyncio.to_thread(require_both)
    check_closed(cluster)
    assert cluster.request("GET", "/v1/kv/kept").text == "value"
