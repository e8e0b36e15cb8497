"""Serves `GET /v1/permissions`, which tells a client what its own token allows."""

from typing import Final

from msgspec import UNSET, Struct, UnsetType

from oarlock.api.http.fast_path import Response
from oarlock.api.http.json_values import text_list_fields
from oarlock.api.http.responses import json_response
from oarlock.api.routing.dispatch import Request
from oarlock.api.routing.route import Route, Success, json_of
from oarlock.machine.auth.roles import listed_prefixes
from oarlock.machine.permissions import Permissions


class PermissionsResponse(Struct):
    """The key prefixes that a token may read, write and lock, and the commands and queries that it may call. Prefixes
    that are not valid UTF-8 are listed as base64, in the fields that end in `_b64`."""

    admin: bool
    read: list[str]
    write: list[str]
    lock: list[str]
    call: tuple[str, ...]
    read_b64: list[str] | UnsetType = UNSET
    write_b64: list[str] | UnsetType = UNSET
    lock_b64: list[str] | UnsetType = UNSET


async def show_permissions(request: Request) -> Response:
    allowed = request.headers.context.caller.permissions or Permissions(admin=True)
    body = PermissionsResponse(allowed.admin, [], [], [], allowed.calls)
    read, write = listed_prefixes(allowed)
    if read or write or allowed.lock:
        body.read, body.read_b64 = text_list_fields(read)
        body.write, body.write_b64 = text_list_fields(write)
        body.lock, body.lock_b64 = text_list_fields(allowed.lock)
    return json_response(body)


ROUTES: Final = (
    Route(
        "GET",
        "/v1/permissions",
        show_permissions,
        tag="Status",
        summary="Get the caller's permissions",
        description="Returns the permissions of the caller's token. While authentication is disabled, `admin` is true.",
        responses=(
            Success(
                200, "The key prefixes, commands and queries that the caller may use.", json_of(PermissionsResponse)
            ),
        ),
    ),
)
