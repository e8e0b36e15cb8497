"""Serves `GET /v1/load`, which collects the load reports of all members.

* Only administrators get a response, because it names callers and keys (safety rule 36, replicated permissions).
* The route is needed during an overload. It therefore uses neither the log nor FastAPI, which is slow to import.
* Concurrent requests for the same window share one collection.
"""

import asyncio
from typing import Final

import msgspec

from oarlock.api.http.fast_path import Response
from oarlock.api.http.responses import json_response
from oarlock.api.load.report import REPORT_PATH, LoadReport, own_report, parse_seconds, run_report_steps
from oarlock.api.load.response import load_response
from oarlock.api.overview.peer_poller import MAX_RESPONSE_BYTES, fetch_status, peers_of
from oarlock.api.routing.dispatch import Request
from oarlock.api.routing.route import Route, Success, json_of, query_parameter
from oarlock.peers.client import PeerUnreachable
from oarlock.raft.types import Member
from oarlock.runtime.errors import stopping
from oarlock.runtime.node import Node
from oarlock.wire.load_models import DEFAULT_SECONDS, MAX_SECONDS, MIN_SECONDS, LoadResponse

PEER_SECONDS: Final = 4


class LoadRoutes:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._collections: dict[int, asyncio.Task[Response]] = {}

    async def show(self, request: Request) -> Response:
        context = request.headers.context
        context.caller.check_admin()
        seconds = parse_seconds(request.query)
        context.usage.waits_on_purpose = True  # An unreachable peer must not displace the clients' slow requests.
        if seconds not in self._collections:
            self._collections[seconds] = asyncio.create_task(self._collect(seconds))
        response = await asyncio.shield(self._collections[seconds])
        if self._node.stopping:  # The member may have closed its peer connections, so all peers would seem unreachable.
            raise stopping()
        return response

    async def _collect(self, seconds: int) -> Response:
        node = self._node
        try:
            fetches = {peer.id: asyncio.create_task(_peer_report(node, peer, seconds)) for peer in peers_of(node)}
            results: dict[str, LoadReport | str] = {node.node_id: await own_report(node, seconds)}
            for node_id, fetch in fetches.items():
                results[node_id] = await fetch
            steps = load_response(results, node.node_id, node.host.wall_ms(), seconds)
            return json_response(await run_report_steps(node, steps))
        finally:
            del self._collections[seconds]


async def _peer_report(node: Node, peer: Member, seconds: int) -> LoadReport | str:
    """Returns the peer's report, or the reason why it is not available."""
    try:
        async with asyncio.timeout(PEER_SECONDS):
            address, _ = await fetch_status(node, peer)
            body = await node.transport.client.get(address, f"{REPORT_PATH}?seconds={seconds}", MAX_RESPONSE_BYTES)
        return msgspec.json.decode(body, type=LoadReport)
    except TimeoutError:
        return f"no response within {PEER_SECONDS} s"
    except PeerUnreachable as error:
        return str(error)
    except msgspec.DecodeError, UnicodeDecodeError:
        return "this version of Oarlock cannot parse the member's load report"


ROUTES: Final = (
    Route(
        "GET",
        "/v1/load",
        LoadRoutes.show,
        tag="Status",
        summary="Get the cluster's load by caller and prefix",
        description="Returns the recent request rates of all members by caller and key prefix, the memory that each"
        " caller holds, and the latest slow requests. With authentication, this requires an administrator's token.",
        parameters=(
            query_parameter(
                "seconds",
                {"type": "integer", "minimum": MIN_SECONDS, "maximum": MAX_SECONDS, "default": DEFAULT_SECONDS},
                "The time over which the rates are averaged.",
            ),
        ),
        responses=(Success(200, "The load of the members that responded.", json_of(LoadResponse)),),
    ),
)
