"""An API server of a few lines on loopback, for what a real one does rarely, and a kubeconfig that names it."""

from __future__ import annotations

import asyncio
import contextlib
import json
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

from aiohttp import web
from tools.kube.network import host_port

from oarlock_operator import names

Responder = Callable[[web.Request], Awaitable[web.StreamResponse]]

KINDS = {
    "/api/v1": ["pods", "persistentvolumeclaims", "namespaces"],
    "/apis/apiextensions.k8s.io/v1": [
        "customresourcedefinitions"
    ],  # kopf waits for it and namespaces, and asks neither
    "/apis/apps/v1": ["statefulsets"],
    f"/apis/{names.API_VERSION}": [names.PLURAL],
}


@contextlib.asynccontextmanager
async def api_server(
    handler: Responder, tls: ssl.SSLContext | None = None, host: str = "127.0.0.1"
) -> AsyncIterator[str]:
    """Serves every path with `handler`, and yields the server's URL."""
    runner = web.ServerRunner(web.Server(handler), shutdown_timeout=0.1)
    await runner.setup()
    try:
        site = web.TCPSite(runner, host, 0, ssl_context=tls)
        await site.start()
        yield f"http{'s' if tls else ''}://{host_port(host, runner.addresses[0][1])}"
    finally:
        await runner.cleanup()


def kubeconfig(path: Path, url: str, user: dict[str, Any] | None = None, **cluster: Any) -> Path:
    """`cluster`: more about how to reach it, by the names of Kubernetes with `_` for `-`."""
    about = {"server": url, **{key.replace("_", "-"): value for key, value in cluster.items()}}
    content = {
        "current-context": "a",
        "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
        "clusters": [{"name": "a", "cluster": about}],
        "users": [{"name": "a", "user": user or {}}],
    }
    path.write_text(json.dumps(content))
    return path


def running(pid: int) -> bool:
    """One that was killed is not, even if nobody has waited for it yet."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] not in ("Z", "X")
    except FileNotFoundError:
        return False


class Clusters:
    """What the operator reads of an API server: the kinds that it watches, and RaftClusters, which may come and go.

    `refuses` gives the status of a refusal, or 0; `asked` has the requests.
    """

    def __init__(self, refuses: Callable[[web.Request], int] = lambda _: 0) -> None:
        self.found: list[dict[str, Any]] = []
        self.asked: list[web.Request] = []
        self._refuses = refuses
        self._changed = asyncio.Event()

    def add(self, name: str) -> None:
        self.found.append({"metadata": {"name": name, "namespace": "default", "uid": name, "resourceVersion": "1"}})
        self.end_watches()

    def end_watches(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def respond(self, request: web.Request) -> web.StreamResponse:
        self.asked.append(request)
        if status := self._refuses(request):
            return web.json_response({"kind": "Status", "status": "Failure", "message": "no"}, status=status)
        if request.path == "/api":
            return web.json_response({"versions": ["v1"]})
        if request.path == "/apis":
            versions = [path.split("/")[2:] for path in KINDS if path != "/api/v1"]
            groups = [
                {"name": g, "versions": [{"version": v}], "preferredVersion": {"version": v}} for g, v in versions
            ]
            return web.json_response({"groups": groups})
        if request.path in KINDS:
            verbs = {"kind": "A", "singularName": "", "namespaced": True, "verbs": ["list", "watch", "patch"]}
            return web.json_response({"resources": [{"name": name, **verbs} for name in KINDS[request.path]]})
        if "watch" not in request.query:
            items = self.found if request.path.endswith(names.PLURAL) else []
            return web.json_response({"items": items, "metadata": {"resourceVersion": "1"}})
        response = web.StreamResponse()
        changed = self._changed
        await response.prepare(request)
        await changed.wait()
        gone = {"type": "ERROR", "object": {"kind": "Status", "code": 410}}  # whoever watches lists anew
        await response.write(json.dumps(gone).encode() + b"\n")
        return response
