"""Runs a minimal API server on loopback, to test responses that a real server rarely sends."""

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
    ],  # kopf waits until CRDs and namespaces are discovered, but requests neither.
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
    """Writes a kubeconfig. `cluster` has additional fields of the cluster entry, with `_` in place of `-`."""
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
    """Returns whether the process is running. A zombie does not count."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] not in ("Z", "X")
    except FileNotFoundError:
        return False


class Clusters:
    """Serves API discovery, and lists and watches of a changing set of RaftClusters.

    `refuses` returns the HTTP status with which to reject a request, or 0 to serve it. `asked` records the requests.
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
        gone = {"type": "ERROR", "object": {"kind": "Status", "code": 410}}  # This makes the client list again.
        await response.write(json.dumps(gone).encode() + b"\n")
        return response
