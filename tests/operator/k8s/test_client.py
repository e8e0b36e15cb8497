"""The operator's client of the API server, on answers that a real one gives rarely."""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from tests.operator.fake.http_api_server import Clusters, Responder, api_server, kubeconfig

from oarlock_operator import names
from oarlock_operator.k8s.client import POD_PAGE_SIZE, KubeClient, KubeError, NamePrefix

POD = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "demo-0", "namespace": "default", "uid": "1"}}
TWO_BUDGETS = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support."


@pytest.fixture
def connected(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Any:
    """The client, to a server that gives these answers."""

    @asynccontextmanager
    async def connect(handler: Responder) -> AsyncIterator[KubeClient]:
        async with api_server(handler) as url:
            monkeypatch.setenv("KUBECONFIG", str(kubeconfig(tmp_path / "config", url)))
            client = await KubeClient.connect()
            try:
                yield client
            finally:
                await client.close()

    return connect


def status(code: int | None, message: str) -> dict[str, Any]:
    body = {"apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Failure", "message": message}
    return body | ({} if code is None else {"code": code})


@pytest.mark.parametrize(("code", "expected"), [(500, 500), (429, 429), (None, 500)])
async def test_failure_status_in_a_2xx_response_raises_kube_error(
    connected: Any, code: int | None, expected: int
) -> None:
    """Whatever was asked for: the body is the API server's own word."""

    async def respond(_: web.Request) -> web.Response:
        return web.json_response(status(code, TWO_BUDGETS), status=201)

    async with connected(respond) as kube:
        for call in (kube.evict(POD), kube.create(POD), kube.apply(POD), kube.list("v1", "Pod", "default")):
            with pytest.raises(KubeError, match="more than one PodDisruptionBudget") as error:
                await call
            assert error.value.status == expected


async def test_success_status_in_a_2xx_response_is_not_an_error(connected: Any) -> None:
    async def respond(_: web.Request) -> web.Response:
        return web.json_response({"kind": "Status", "apiVersion": "v1", "status": "Success"}, status=201)

    async with connected(respond) as kube:
        await kube.evict(POD)
        await kube.delete(POD, unchanged=False)


@pytest.mark.parametrize("body", ["", "{", "null", "[]", "<html>"])
@pytest.mark.parametrize("kind", ["application/json", "text/html"])
async def test_response_that_is_not_a_json_object_raises_kube_error(connected: Any, body: str, kind: str) -> None:
    """What stands between, such as a proxy, may answer too."""

    async def respond(_: web.Request) -> web.Response:
        return web.Response(text=body, content_type=kind)

    async with connected(respond) as kube:
        with pytest.raises(KubeError) as error:
            await kube.get("v1", "Pod", "default", "demo-0")
        assert error.value.status == 0


@pytest.mark.parametrize(
    ("refusal", "why"),
    [(0, "^$"), (404, "^raftclusters.oarlock.dev is not served$"), (403, "403: no"), (401, "401: no")],
)
async def test_unreadable_reports_why_raftclusters_cannot_be_listed(connected: Any, refusal: int, why: str) -> None:
    clusters = Clusters(lambda _: refusal)
    async with connected(clusters.respond) as kube:
        assert re.search(why, await kube.unreadable("default"))
    assert clusters.asked[0].path_qs == f"/apis/{names.API_VERSION}/namespaces/default/raftclusters?limit=1"


async def test_unreadable_reports_an_unreachable_api_server(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("KUBECONFIG", str(kubeconfig(tmp_path / "config", "http://127.0.0.1:1")))
    kube = await KubeClient.connect()
    assert "no response: " in await kube.unreadable("")
    await kube.close()


async def test_list_filters_every_page_and_is_never_incomplete(connected: Any) -> None:
    pages = {"": (["a-0", "b-0"], "empty"), "empty": ([], "last"), "last": (["b-1", "a-1"], "")}

    async def respond(request: web.Request) -> web.Response:
        assert (request.query["limit"], request.query["labelSelector"]) == (str(POD_PAGE_SIZE), "team")
        if (page := pages.get(request.query.get("continue", ""))) is None:
            return web.json_response(status(410, "the token has expired"), status=410)
        items = [{"metadata": {"name": name}} for name in page[0]]
        return web.json_response({"items": items, "metadata": {"continue": page[1]}})

    async with connected(respond) as kube:
        pods = await kube.list("v1", "Pod", "default", "team", keep=NamePrefix("a-"))
        assert [pod["metadata"]["name"] for pod in pods] == ["a-0", "a-1"]
        del pages["last"]
        with pytest.raises(KubeError, match="expired"):
            await kube.list("v1", "Pod", "default", "team")
