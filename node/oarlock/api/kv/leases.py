"""Serves the routes under `/v1/leases`."""

from typing import Final

from msgspec import UNSET, Struct, UnsetType

from oarlock.api.http.fast_path import PreparedCall, Response
from oarlock.api.http.json_body import decode_body
from oarlock.api.http.json_values import OptionalText, json_seconds, text_list_fields
from oarlock.api.http.request_headers import RequestHeaders
from oarlock.api.http.request_values import freshness_of
from oarlock.api.http.responses import json_response, no_content
from oarlock.api.kv.parameters import parse_lease, parse_ttl_ms
from oarlock.api.routing.base_app import RawApp
from oarlock.api.routing.dispatch import Request
from oarlock.api.routing.parameters import CONSISTENCY, FENCE, IDEMPOTENCY, KEEPALIVE_IDEMPOTENCY, MIN_REVISION
from oarlock.api.routing.route import Route, Success, json_of, path_parameter, query_parameter
from oarlock.service.store import Store
from oarlock.service.types import LeaseGrant


class GrantBody(Struct, forbid_unknown_fields=True):
    """A request for a new lease. `ttl_seconds` is its time to live, from 1 second to 366 days."""

    ttl_seconds: float


class LeaseResponse(Struct):
    """A lease's ID in hexadecimal, and its full time to live."""

    lease: str
    ttl_seconds: float


class LeaseListResponse(Struct):
    """One page of leases. If `more` is true, `next` is the relative URL of the next page."""

    leases: list[LeaseResponse]
    more: bool
    next: OptionalText = UNSET


class LeaseDetailsResponse(LeaseResponse):
    """A lease with its keys. `keys_b64` has the keys that are not valid UTF-8, as base64. `more` is true if the lease
    has more keys than are listed."""

    remaining_seconds: float
    keys: list[str]
    keys_b64: list[str] | UnsetType = UNSET
    more: bool | UnsetType = UNSET


class LeaseRoutes:
    def __init__(self, app: RawApp, store: Store) -> None:
        self._app, self._leases = app, store.leases

    async def grant(self, request: Request) -> Response:
        body = decode_body(await self._app.read_body(request), GrantBody)
        granted = await self._leases.grant(request.headers.write_context(), parse_ttl_ms(body.ttl_seconds))
        return json_response(_lease_json(granted), granted.revision, 201)

    async def list_leases(self, request: Request) -> Response:
        parameters = request.query
        after = parse_lease(parameters["after"]) if "after" in parameters else 0
        leases, more = await self._leases.page(request.headers.context, after, freshness_of(parameters))
        next_page = f"/v1/leases?after={leases[-1].lease:x}" if more else UNSET
        return json_response(LeaseListResponse([_lease_json(lease) for lease in leases], more, next_page))

    async def show(self, request: Request) -> Response:
        lease = await self._leases.describe(request.headers.context, parse_lease(request.name))
        keys, keys_b64 = text_list_fields(lease.keys)
        body = LeaseDetailsResponse(
            lease=f"{lease.lease:x}",
            ttl_seconds=json_seconds(lease.ttl_ms),
            remaining_seconds=lease.remaining_ms / 1000,
            keys=keys,
            keys_b64=keys_b64,
            more=lease.more_keys or UNSET,
        )
        return json_response(body)

    async def keep_alive(self, request: Request) -> Response:
        operation, encode = self.prepare_keepalive(request.name, request.headers)
        return encode(await self._app.consensus.run(request.headers.context, operation))

    def prepare_keepalive(self, name: bytes, headers: RequestHeaders) -> PreparedCall:
        return self._leases.prepare_keepalive(headers.context, parse_lease(name)), _keepalive_response

    async def revoke(self, request: Request) -> Response:
        return no_content(await self._leases.revoke(request.headers.write_context(), parse_lease(request.name)))


def _lease_json(lease: LeaseGrant) -> LeaseResponse:
    return LeaseResponse(f"{lease.lease:x}", json_seconds(lease.ttl_ms))


def _keepalive_response(lease: LeaseGrant) -> Response:
    return json_response(_lease_json(lease))


_LEASE = path_parameter("lease", "The lease ID, as returned when the lease was granted.")

KEEP_ALIVE: Final = Route(
    "POST",
    "/v1/leases/{lease}/keepalive",
    LeaseRoutes.keep_alive,
    tag="Leases",
    summary="Renew a lease",
    description="Resets the lease's remaining time to its full time to live. Returns 404 if the lease has expired"
    " or was revoked.",
    parameters=(_LEASE, KEEPALIVE_IDEMPOTENCY),
    responses=(Success(200, "The lease was renewed.", json_of(LeaseResponse)),),
)
ROUTES: Final = (
    Route(
        "POST",
        "/v1/leases",
        LeaseRoutes.grant,
        tag="Leases",
        summary="Grant a lease",
        description="Creates a lease and returns its ID. The lease expires after `ttl_seconds` unless it is renewed"
        " with keepalives. When the lease expires, its keys are deleted.",
        parameters=(IDEMPOTENCY, FENCE),
        body=json_of(GrantBody),
        responses=(Success(201, "The lease's ID and time to live.", json_of(LeaseResponse)),),
        writes=True,
    ),
    Route(
        "GET",
        "/v1/leases",
        LeaseRoutes.list_leases,
        tag="Leases",
        summary="List leases",
        description="Returns up to 1,000 leases. While `more` is true, the URL in `next` continues the list. With"
        " authentication, this requires an administrator's token.",
        parameters=(
            CONSISTENCY,
            MIN_REVISION,
            query_parameter("after", {"type": "string"}, "Start the list after this lease ID."),
        ),
        responses=(Success(200, "A page of leases.", json_of(LeaseListResponse)),),
    ),
    Route(
        "GET",
        "/v1/leases/{lease}",
        LeaseRoutes.show,
        tag="Leases",
        summary="Get a lease",
        description="Returns the lease's time to live, its remaining time, and up to 1,000 of its keys.",
        parameters=(_LEASE,),
        responses=(Success(200, "The lease and its keys.", json_of(LeaseDetailsResponse)),),
    ),
    Route(
        "DELETE",
        "/v1/leases/{lease}",
        LeaseRoutes.revoke,
        tag="Leases",
        summary="Revoke a lease",
        description="Revokes the lease, and atomically deletes all of its keys.",
        parameters=(_LEASE, IDEMPOTENCY, FENCE),
        responses=(Success(204, "The lease was revoked."),),
        writes=True,
    ),
    KEEP_ALIVE,
)
