"""Describes the HTTP routes, the gRPC methods and the error codes, by asking members that run in this process."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
from structlog.testing import capture_logs
from tests.support.in_process_member import RunningMember, running_member
from tools.interfaces.items import Item
from tools.interfaces.openapi import describe_document
from tools.interfaces.schemas import SchemaReader

from oarlock import Machine, command, query
from oarlock.api.admin.routes import admin_app
from oarlock.api.client_port import ClientApp
from oarlock.api.etcd.gateway import probes, routes
from oarlock.archive.status_server import StatusApp
from oarlock.archive.writing.state import ArchiverState
from oarlock.cluster.error_codes import ADMIN_ERRORS, CLIENT_ERRORS
from oarlock.typed import TypedMachine
from oarlock.wire.admin_models import BarrierResponse, StatusResponse
from oarlock.wire.archive_models import ArchiverStatus

# No OpenAPI document declares these routes, so each one is listed only if a request finds it.
_UNDECLARED = {
    "store": ("GET /docs", "GET /openapi.json", "GET /console/"),
    "admin": (
        *("GET /admin/status", "GET /admin/events", "GET /admin/samples", "GET /admin/load", "GET /admin/log"),
        "GET /admin/barrier",
        "PUT /admin/backups/SHA256",
    ),
    "metrics": ("GET /metrics", "GET /healthz/startup", "GET /healthz/ready", "GET /healthz/live"),
    "archiver": ("GET /metrics", "GET /livez", "GET /status"),
}


class Example(Machine):
    @command
    def change(self) -> None: ...

    @query
    def read(self) -> None: ...


def describe() -> Iterator[Item]:
    with tempfile.TemporaryDirectory() as directory, capture_logs():
        served = asyncio.run(_served(Path(directory)))
    yield from served
    yield from ((f"http etcd GET {path}", {}) for path in probes.PATHS)
    yield from ((f"http etcd POST {path.decode()}", {"calls": to.method_path}) for path, to in routes.ROUTES.items())
    for route, model in (
        ("admin GET /admin/status", StatusResponse),
        ("admin GET /admin/barrier", BarrierResponse),
        ("archiver GET /status", ArchiverStatus),
    ):
        schema = model.model_json_schema(mode="serialization")
        yield from SchemaReader(schema.get("$defs", {}), is_response=True).items(f"http {route} 200", schema)
    yield from ((f"error {error.code} {error.status}", {}) for error in (*CLIENT_ERRORS, *ADMIN_ERRORS))


async def _served(directory: Path) -> list[Item]:
    async with running_member(directory / "machine", bootstrap=False, machine=TypedMachine(Example)) as member:
        items = list(describe_document("http machine", (await member.client.get("/openapi.json")).json()))
    async with running_member(directory / "store", bootstrap=False) as member:
        items += describe_document("http store", (await member.client.get("/openapi.json")).json())
        items += describe_document("http admin", admin_app(member.node, member.limits).openapi(), is_published=False)
        for path, method in ClientApp(member.node, member.limits, member.counts).etcd.methods.items():
            items.append((f"grpc {path}", {"streams": [method.client_streams, method.server_streams]}))
        return items + await _undeclared(member)


async def _undeclared(member: RunningMember) -> list[Item]:
    items: list[Item] = []
    app: Any = StatusApp(ArchiverState())
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://archiver") as archiver:
        clients = {"store": member.client, "admin": member.peer, "metrics": member.ops, "archiver": archiver}
        for port, requests in _UNDECLARED.items():
            for request in requests:
                if (await clients[port].request(*request.split())).status_code not in (404, 405):
                    items.append((f"http {port} {request}", {}))
    return items
