"""A name from a spec cannot change which resource the operator asks for."""

from pathlib import Path

import httpx
import pytest
from aiohttp import web
from tests.operator.fake.http_api_server import api_server, kubeconfig

from oarlock_operator import names
from oarlock_operator.admin_client import MemberClient, MemberError
from oarlock_operator.k8s.client import KubeClient
from oarlock_operator.state.observed import Endpoint


@pytest.mark.parametrize("name", ["three#x", "three?x", "a/../three", "thre%65", "..", ".", "three\r", "a b"])
async def test_awkward_name_selects_no_other_object(name: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    asked: list[str] = []

    async def respond(request: web.Request) -> web.Response:
        asked.append(request.path)
        return web.json_response({"kind": "Status", "status": "Failure", "code": 404}, status=404)

    async with api_server(respond) as url:
        monkeypatch.setenv("KUBECONFIG", str(kubeconfig(tmp_path / "config", url)))
        kube = await KubeClient.connect()
        try:
            assert await kube.get("v1", "Secret", "default", name) is None
            assert await kube.get("v1", "Secret", name, "three") is None
        finally:
            await kube.close()
    assert asked in ([], [f"/api/v1/namespaces/default/secrets/{name}", f"/api/v1/namespaces/{name}/secrets/three"])


async def test_revocation_accepts_a_404_only_with_the_code_token_not_found(monkeypatch: pytest.MonkeyPatch) -> None:
    async def respond(request: web.Request) -> web.Response:
        if request.path != "/admin/tokens/web#2":
            return web.Response(status=404, text="<html>")
        problem = {"title": "Not Found", "status": 404, "code": "token_not_found", "detail": "There is no such token."}
        return web.json_response({**problem, "retryable": False, "outcome": "not_applied"}, status=404)

    async with api_server(respond) as url:
        monkeypatch.setattr(names, "PEER_PORT", int(url.rpartition(":")[2]))
        members, endpoint = MemberClient(httpx.AsyncClient(trust_env=False)), Endpoint("127.0.0.1", "secret")
        try:
            await members.revoke(endpoint, "web#2")
            with pytest.raises(MemberError, match="404"):
                await members.revoke(endpoint, "web")
        finally:
            await members.close()
