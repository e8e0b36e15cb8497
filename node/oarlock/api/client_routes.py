"""Defines the FastAPI routes of the client port: status, overview, snapshots, tokens and the API documentation.

The documentation also covers the raw ASGI routes, which the package `openapi` describes.
"""

import inspect
from collections.abc import Callable
from functools import partial
from typing import Annotated, Any

from fastapi import FastAPI, Query
from fastapi.openapi.utils import get_openapi
from fastapi.responses import Response
from starlette.requests import Request

from oarlock.api.admin.snapshot_download import OCTETS, snapshot_headers, snapshot_response
from oarlock.api.admin.status import client_status_response, cluster_response
from oarlock.api.admin.tokens import TOKEN_TAGS, TokenAdmin, add_token_routes, client_caller
from oarlock.api.framework.app_factory import (
    BINARY_SCHEMA,
    STRICT_QUERY,
    add_routes,
    json_response,
    limits_of,
    make_app,
    make_router,
    node_of,
)
from oarlock.api.http.asgi import CACHE_CONTROL
from oarlock.api.http.errors import ApiError, Headers
from oarlock.api.limits import Limits
from oarlock.api.openapi.kv import KV_TAGS, add_kv_paths
from oarlock.api.overview.collector import OverviewCollector
from oarlock.api.routing.base_app import CALLER_KEY
from oarlock.runtime.errors import stopping
from oarlock.runtime.node import Node
from oarlock.service.auth import ANONYMOUS, check_still_valid
from oarlock.wire.client_models import ClientStatusResponse, ClusterResponse
from oarlock.wire.overview_models import OverviewResponse

DESCRIPTION = (
    "A durable, linearizable key-value store. Any member can serve any request. Errors are returned as problem details"
    " (RFC 9457). An error's `outcome` is `not_applied` if the request will never take effect. It is `unknown` if the"
    " request may take effect."
)
TAGS = {
    "Status": "Inspect the state of a member and the membership of its cluster.",
    "Snapshots": "Download a snapshot as a backup. With authentication, this requires an administrator's token.",
    **TOKEN_TAGS,
}
KV_RESOURCES = (
    *("kv", "batch", "compact", "deleted", "elections", "history", "leases", "locks", "revert", "revisions", "txn"),
    *("usage", "watch"),
)

Fresh = Annotated[bool, Query(description="Take a new snapshot first, unless the latest snapshot is up to date.")]
After = Annotated[
    int | None, Query(description="The `time_ms` of the previous response. If set, the request waits for newer data.")
]

router = make_router()


def client_app(node: Node, limits: Limits, common: Callable[[], Headers]) -> FastAPI:
    """Creates the application. `common` returns the headers to add to every response."""
    title, description, tags = "Oarlock", DESCRIPTION, KV_TAGS
    add_paths: Callable[[dict[str, Any]], dict[str, Any]] = add_kv_paths
    if (machine := node.machine).executes_since:  # A key-value store has not loaded these modules.
        from oarlock.api.openapi.machine import MACHINE_TAGS, add_machine_paths
        from oarlock.typed import TypedMachine

        assert isinstance(machine, TypedMachine)
        title, description, tags = machine.name, inspect.cleandoc(machine.cls.__doc__ or ""), MACHINE_TAGS
        add_paths = partial(add_machine_paths, machine=machine.cls)
    app = make_app(node, limits, title, description, tags | TAGS, docs=True)
    app.state.common, app.state.collector = common, OverviewCollector(node)
    add_token_routes(app, TokenAdmin(node, limits), "/v1", client_caller, lambda: _as_text(common()))
    methods = ["GET", "PUT", "POST", "DELETE"]
    for name in KV_RESOURCES if machine.executes_since else ("commands", "queries"):
        for path in (f"/v1/{name}", f"/v1/{name}/{{path:path}}"):
            app.add_api_route(path, _reject_other_machine, methods=methods, include_in_schema=False)
    add_routes(app, router)
    app.openapi = partial(_openapi, app, add_paths)  # type: ignore[method-assign]  # as FastAPI documents it
    return app


@router.head(
    "/v1/status",
    tags=["Status"],
    summary="Get only the response headers of /v1/status",
    description="Returns the headers of `GET /v1/status`, which include the revision, the term and the leader.",
    response_class=Response,
    dependencies=[STRICT_QUERY],
)
@router.get(
    "/v1/status",
    tags=["Status"],
    summary="Get the member's status",
    response_model=ClientStatusResponse,
    dependencies=[STRICT_QUERY],
)
async def status(request: Request) -> Response:
    """Returns the member's state, Raft role, term, log indexes and revision, without contacting other members."""
    return json_response(client_status_response(node_of(request).status()), _common_headers(request))


@router.head(
    "/v1/cluster",
    tags=["Status"],
    summary="Get only the response headers of /v1/cluster",
    description="Returns the headers of `GET /v1/cluster`, which include the revision, the term and the leader.",
    response_class=Response,
    dependencies=[STRICT_QUERY],
)
@router.get(
    "/v1/cluster",
    tags=["Status"],
    summary="List the cluster's members",
    response_model=ClusterResponse,
    dependencies=[STRICT_QUERY],
)
async def cluster(request: Request) -> Response:
    """Returns this member's current view of the cluster: the leader, and the voters and learners with their
    URLs."""
    return json_response(cluster_response(node_of(request).status()), _common_headers(request))


@router.get(
    "/v1/overview",
    tags=["Status"],
    summary="Get the health of the whole cluster",
    response_model=OverviewResponse,
    dependencies=[STRICT_QUERY],
)
async def overview(request: Request, after: After = None) -> Response:
    """Returns a one-sentence health summary (the verdict), the current problems, the status of every member, recent
    events and recent load. The member polls its peers at most about once a second. This request works even if the
    cluster has no quorum."""
    node = node_of(request)
    if node.stopping:
        raise stopping()
    collector: OverviewCollector = request.app.state.collector
    body = await collector.overview(after)
    if node.stopping:  # The member may have closed its peer connections, so all peers would seem unreachable.
        raise stopping()
    check_still_valid(node, request.scope.get(CALLER_KEY) or ANONYMOUS)
    return Response(body, 200, _common_headers(request) | {"cache-control": CACHE_CONTROL}, "application/json")


@router.get(
    "/v1/snapshot",
    tags=["Snapshots"],
    summary="Download a snapshot",
    response_class=Response,
    dependencies=[STRICT_QUERY],
    responses={200: {"content": {OCTETS: {"schema": BINARY_SCHEMA}}, "description": "The snapshot file."}},
)
async def snapshot(request: Request, fresh: Fresh = True) -> Response:
    """Returns an up-to-date snapshot as a file, or with `fresh=false` the latest completed one. This file is a
    consistent backup. The `Repr-Digest` header contains the SHA-256 digest of the file."""
    caller = request.scope.get(CALLER_KEY) or ANONYMOUS
    return await snapshot_response(node_of(request), limits_of(request), caller, _common_headers(request), fresh=fresh)


@router.head(
    "/v1/snapshot",
    tags=["Snapshots"],
    summary="Get the metadata of a snapshot",
    response_class=Response,
    dependencies=[STRICT_QUERY],
)
async def snapshot_head(request: Request, fresh: Fresh = False) -> Response:
    """Returns the size, digest, log index and term of the latest snapshot as headers, without opening the file."""
    headers = snapshot_headers(await node_of(request).finished_snapshot(fresh=fresh))
    return Response(None, 200, _common_headers(request) | headers, OCTETS)


async def _reject_other_machine(request: Request) -> Response:
    machine = node_of(request).machine
    raise ApiError("no_such_route", other_machine_message(machine.name if machine.executes_since else ""))


def _openapi(app: FastAPI, add_paths: Callable[[dict[str, Any]], dict[str, Any]]) -> dict[str, Any]:
    if app.openapi_schema is None:
        schema = get_openapi(
            title=app.title,
            version=app.version,
            description=app.description,
            routes=app.routes,
            tags=app.openapi_tags,
        )
        schema["servers"] = [{"url": "./"}]  # The URL is relative, because a proxy may add a path prefix.
        schema["security"] = [{}, {"token": []}]
        schema.setdefault("components", {})["securitySchemes"] = {"token": {"type": "http", "scheme": "bearer"}}
        app.openapi_schema = add_paths(schema)
    return app.openapi_schema


def other_machine_message(name: str) -> str:
    """Returns the error message for a route that the cluster's state machine does not provide.

    `name` is the name of that state machine. It is empty if the cluster runs the key-value store.
    """
    if name:
        return (
            f"this cluster runs the state machine {name}, not the key-value store;"
            " see /docs for its commands and queries"
        )
    return (
        "this cluster runs the key-value store;"
        " commands and queries are available only with a custom state machine (--machine MODULE:CLASS)"
    )


def _common_headers(request: Request) -> dict[str, str]:
    return _as_text(request.app.state.common())


def _as_text(headers: Headers) -> dict[str, str]:
    return {name.decode(): value.decode() for name, value in headers}
