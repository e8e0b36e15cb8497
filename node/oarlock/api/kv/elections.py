"""Serves the routes under `/v1/elections`. Requests to resign are served by the same handler as lock releases."""

from collections.abc import Awaitable
from dataclasses import replace
from typing import Final

import msgspec
from msgspec import UNSET, Struct

from oarlock.api.http.asgi import disconnect_of
from oarlock.api.http.errors import too_large
from oarlock.api.http.fast_path import Response
from oarlock.api.http.json_body import decode_body
from oarlock.api.http.json_values import OptionalText, text_fields
from oarlock.api.http.request_values import freshness_of
from oarlock.api.http.responses import json_response
from oarlock.api.kv.locks import (
    NAME,
    RELEASE,
    STILL_WAITING,
    TOKEN,
    WAITING,
    LockRoutes,
    QueueBody,
    lock_request,
    queue_response,
    token_of,
)
from oarlock.api.routing.base_app import RawApp
from oarlock.api.routing.dispatch import Request
from oarlock.api.routing.event_stream import EventStream, ProgressMessage, heartbeat_of, open_stream
from oarlock.api.routing.parameters import CONSISTENCY, FENCE, HEARTBEAT, IDEMPOTENCY
from oarlock.api.routing.route import Route, Success, json_of, stream_of
from oarlock.service.store import Store
from oarlock.service.types import Contender


class CampaignBody(QueueBody):
    """A request to become the leader of an election. Set either `ttl_seconds` or `lease`. `ttl_seconds` is how long
    leadership lasts without a keepalive, and `lease` is the ID of an existing lease. `wait_seconds` is how long to wait
    if there is already a leader, up to 7 days. `value` is published to other clients while this candidate is the
    leader."""

    value: str = ""


class ProclaimBody(Struct, forbid_unknown_fields=True):
    """The new value that the leader of an election publishes."""

    value: str


class CandidateResponse(Struct):
    """The client's entry in an election. `token` is the fencing token."""

    value: str
    token: int
    lease: str


class LeaderResponse(Struct):
    """The leader of an election, with the value that it has published."""

    token: int
    lease: str
    value: OptionalText = UNSET
    value_b64: OptionalText = UNSET


class LeaderMessage(Struct):
    """The leader of an election at `revision`. `leader` is null if the election has no leader."""

    revision: int
    leader: LeaderResponse | None


class ElectionRoutes:
    def __init__(self, app: RawApp, store: Store, locks: LockRoutes) -> None:
        self._app, self._elections, self._locks = app, store.elections, locks

    async def campaign(self, request: Request) -> Response:
        body = decode_body(await self._app.read_body(request), CampaignBody)
        result = await self._locks.enqueue(lock_request(request.name, body.value.encode(), body), request, "value")
        return queue_response(result, CandidateResponse(body.value, result.token, f"{result.lease:x}"))

    async def show_leader(self, request: Request) -> Response:
        freshness = freshness_of(request.query)
        leader = await self._elections.leader(request.headers.context, request.name, freshness)
        return json_response(_leader_json(leader))

    async def proclaim(self, request: Request) -> Response:
        request.headers.context.caller.check_lock(request.name)  # A missing permission is reported first.
        token = token_of(request.headers)
        text = decode_body(await self._app.read_body(request), ProclaimBody).value
        value = text.encode()
        if len(value) > self._app.limits.max_body_bytes:
            raise too_large("the value is too large")
        result = await self._elections.proclaim(request.headers.write_context(), request.name, token, value)
        return json_response(CandidateResponse(text, token, f"{result.lease:x}"), result.revision)

    def resign(self, request: Request) -> Awaitable[Response]:
        return self._locks.release(request)

    async def observe(self, request: Request) -> int:
        observer = open_stream(_LeaderStream, self._app, request)
        await self._elections.observe(
            request.headers.context,
            request.name,
            observer,
            disconnect_of(request.receive),
            heartbeat_of(request.headers),
        )
        return 200


class _LeaderStream(EventStream):
    """Streams an election's leader changes to an HTTP client. It implements `service.elections.Observer`."""

    def send_leader(self, revision: int, leader: Contender | None) -> None:
        body = LeaderMessage(revision, None if leader is None else _leader_json(leader))
        self.write_message(b"change", msgspec.json.encode(body), revision)


def _leader_json(leader: Contender) -> LeaderResponse:
    return LeaderResponse(leader.token, f"{leader.lease:x}", *text_fields(leader.value))


ROUTES: Final = (
    Route(
        "POST",
        "/v1/elections/{name}",
        ElectionRoutes.campaign,
        tag="Elections",
        summary="Campaign in an election",
        description="Makes the client the leader of the election, and publishes its `value`. If there is already a"
        " leader, the request waits in a queue. It returns 409 if the client is not elected within `wait_seconds`. To"
        " remain the leader, renew the returned lease.",
        parameters=(NAME, *WAITING),
        body=json_of(CampaignBody),
        responses=(
            Success(
                201,
                "The client is the leader. The body contains the fencing token and the lease ID.",
                json_of(CandidateResponse),
            ),
            Success(202, STILL_WAITING, json_of(CandidateResponse)),
        ),
        writes=True,
    ),
    Route(
        "GET",
        "/v1/elections/{name}",
        ElectionRoutes.show_leader,
        tag="Elections",
        summary="Get the leader of an election",
        description="Returns the value, fencing token and lease ID of the election's leader, or 404 if it has no"
        " leader.",
        parameters=(NAME, CONSISTENCY),
        responses=(Success(200, "The current leader.", json_of(LeaderResponse)),),
    ),
    Route(
        "PUT",
        "/v1/elections/{name}",
        ElectionRoutes.proclaim,
        tag="Elections",
        summary="Update the leader's value",
        description="Publishes a new value without giving up leadership. Returns 412 if the token in `If-Match` does"
        " not belong to the leader.",
        parameters=(NAME, TOKEN, IDEMPOTENCY, FENCE),
        body=json_of(ProclaimBody),
        responses=(Success(200, "The value was updated.", json_of(CandidateResponse)),),
        writes=True,
    ),
    replace(
        RELEASE,
        path="/v1/elections/{name}",
        handler=ElectionRoutes.resign,
        tag="Elections",
        summary="Resign from an election",
        description="Gives up leadership, so that the next candidate can become the leader. Returns 412 if the token"
        " in `If-Match` does not belong to the leader.",
        responses=(Success(204, "The leader has resigned."),),
    ),
    Route(
        "GET",
        "/v1/elections/{name}/observe",
        ElectionRoutes.observe,
        tag="Elections",
        summary="Observe an election",
        description="Streams the current leader and every later change, in the same formats as a watch. A slow client"
        " may miss intermediate leaders, but always receives the latest one.",
        parameters=(NAME, HEARTBEAT),
        responses=(Success(200, "A stream of leader changes.", stream_of(LeaderMessage, ProgressMessage)),),
        streams=True,
    ),
)
