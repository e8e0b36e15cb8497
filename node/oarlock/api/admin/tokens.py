"""Manages client tokens on the client port and the peer port, and enables or disables authentication.

The secret of a token is generated either here or by the caller, and is never stored. A secret that is generated here is
returned only once. The member logs every change together with the caller that requested it.
"""

import datetime
from collections.abc import AsyncIterator, Callable

from fastapi import FastAPI
from fastapi.responses import Response, StreamingResponse
from starlette.requests import Request

from oarlock.api.framework.app_factory import json_response, with_timeout
from oarlock.api.http.asgi import CACHE_CONTROL, usage_of
from oarlock.api.http.errors import ApiError
from oarlock.api.limits import Limits
from oarlock.api.routing.base_app import CALLER_KEY
from oarlock.cluster.token import generate_client_token
from oarlock.machine import Result, Status
from oarlock.machine.auth.permission_sizes import TOO_LARGE
from oarlock.machine.auth.roles import own_permissions
from oarlock.machine.auth.tokens import (
    NO_SECRET,
    TOO_MANY_BYTES,
    AuthChange,
    IssueToken,
    RevokeToken,
    SwitchAuth,
    Token,
    digest_of,
    encode_change,
)
from oarlock.machine.command import Command
from oarlock.machine.permissions import Permissions
from oarlock.runtime.node import Node
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service.auth import ANONYMOUS, CLUSTER, Caller, audit
from oarlock.service.errors import error_for
from oarlock.service.long_operations import share_loop
from oarlock.service.users import TOKENS_PER_WRITE_STEP
from oarlock.wire.auth_models import (
    AuthRequest,
    AuthResponse,
    PermissionsModel,
    TokenModel,
    TokenRequest,
    TokenResponse,
    TokensResponse,
)

type CommonHeaders = Callable[[], dict[str, str]]

_PIECE_BYTES = 32 << 10

TOKEN_TAGS = {
    "Authentication": "Manage the tokens that clients authenticate with. On the client port, these operations require"
    " an administrator's token, and work only while authentication is enabled."
}


class TokenAdmin:
    def __init__(self, node: Node, limits: Limits) -> None:
        self._node, self._limits = node, limits

    async def issue(self, request: TokenRequest, caller: Caller, usage: RequestUsage) -> TokenResponse:
        ttl_ms = int(request.ttl_seconds * 1000) if request.ttl_seconds is not None else 0
        sha256 = NO_SECRET.hex() if request.certificate else request.sha256
        issue, secret = _build_issue_command(
            request.name, sha256, _parse_permissions(request), ttl_ms, replace=request.replace
        )
        usage.write_steps += len(self._node.auth.state.tokens) // TOKENS_PER_WRITE_STEP
        result = await self._commit_change(issue, caller, usage)
        if (result.status, result.body) == (Status.TOO_MANY_TOKENS, TOO_MANY_BYTES):
            raise ApiError("too_many_tokens", TOO_LARGE)
        if result.status not in (Status.CREATED, Status.OK):
            raise error_for(result)
        kind = {"certificate": True} if request.certificate else {}
        audit(
            self._node,
            caller,
            "token_created",
            token=request.name,
            rights=request.model_dump(include=_PERMISSION_FIELDS),
            **kind,
        )
        return TokenResponse(name=request.name, token=secret)

    async def revoke(self, name: str, caller: Caller) -> None:
        result = await self._commit_change(RevokeToken(name), caller)
        if result.status == Status.NOT_FOUND:
            raise ApiError("token_not_found", f"the token {name[:128]!r} does not exist, or has already been revoked")
        if result.status != Status.OK:
            raise error_for(result)
        audit(self._node, caller, "token_revoked", token=name)

    async def listed(self, usage: RequestUsage) -> AsyncIterator[bytes]:
        """Returns a `TokensResponse` as JSON. It is encoded while it is sent, because it can exceed 100 MiB."""
        await with_timeout(self._node.read(), self._limits.request_seconds, "the read", changes=False)
        await share_loop(self._node.scheduler, usage)
        tokens = self._node.environment.access.tokens
        return self._encode_list([tokens[name] for name in sorted(tokens)], usage)

    async def _encode_list(self, tokens: list[Token], usage: RequestUsage) -> AsyncIterator[bytes]:
        piece = bytearray(b'{"tokens":[')
        for position, token in enumerate(tokens):
            piece += (b"," if position else b"") + _token_model(token).model_dump_json().encode()
            if len(piece) >= _PIECE_BYTES:
                yield bytes(piece)
                piece.clear()
            await share_loop(self._node.scheduler, usage)
        yield bytes(piece + b"]}")

    async def switch_auth(self, request: AuthRequest) -> AuthResponse:
        """Enables or disables authentication.

        This method checks no permissions, so only a route that requires the cluster token may call it.
        """
        caller, issue, secret = CLUSTER, None, None
        if request.enabled:
            issue, secret = _build_issue_command(request.name, request.sha256, Permissions(admin=True), 0)
        result = await self._commit_change(SwitchAuth(request.enabled, issue), caller)
        if result.status != Status.OK:
            raise error_for(result)
        action = "access_rights_enabled" if request.enabled else "access_rights_disabled"
        audit(self._node, caller, action, **({"token": request.name} if issue else {}))
        return AuthResponse(enabled=request.enabled, token=secret)

    async def _commit_change(self, change: AuthChange, caller: Caller, usage: RequestUsage | None = None) -> Result:
        """A change without `usage`, such as a revocation, does not wait for admission."""
        command = Command(encode_change(change), by=caller.number, of_access=True)
        seconds = self._limits.request_seconds
        return await with_timeout(self._node.propose_command(command, grows=False, usage=usage), seconds, "the change")


_PERMISSION_FIELDS = set(PermissionsModel.model_fields)


def add_token_routes(
    app: FastAPI, tokens: TokenAdmin, prefix: str, caller_of: Callable[[Request], Caller], common: CommonHeaders = dict
) -> None:
    """Adds the token routes under `prefix`. `common` returns the headers to add to every response."""

    @app.post(
        f"{prefix}/tokens",
        tags=["Authentication"],
        summary="Create a token",
        status_code=201,
        response_model=TokenResponse,
    )
    async def issue(body: TokenRequest, request: Request) -> Response:
        """Creates a client token with the given permissions. The secret is returned only in this response, and cannot
        be retrieved later."""
        token = await tokens.issue(body, caller_of(request), usage_of(request.scope))
        response = json_response(token, common())
        response.status_code = 201
        return response

    @app.get(f"{prefix}/tokens", tags=["Authentication"], summary="List tokens", response_model=TokensResponse)
    async def listed(request: Request) -> Response:
        """Returns the name, permissions, expiration time and SHA-256 digest of every client token."""
        caller_of(request)
        body = await tokens.listed(usage_of(request.scope))
        return StreamingResponse(body, 200, {**common(), "cache-control": CACHE_CONTROL}, "application/json")

    @app.delete(f"{prefix}/tokens/{{name}}", tags=["Authentication"], summary="Revoke a token", status_code=204)
    async def revoke(name: str, request: Request) -> Response:
        """Revokes the token with the given name on all members, and ends the watches that use it."""
        await tokens.revoke(name, caller_of(request))
        return Response(status_code=204, headers=common())


def cluster_caller(_: Request) -> Caller:
    """Returns the caller on the peer port, where every request has already presented the cluster token."""
    return CLUSTER


def client_caller(request: Request) -> Caller:
    """Returns the authenticated client that sent a request to manage tokens on the client port.

    Raises a 409 while authentication is disabled. Without this check, any anonymous client could manage tokens.
    """
    caller: Caller | None = request.scope.get(CALLER_KEY)
    if caller is None or caller is ANONYMOUS:
        detail = "authentication is disabled, so tokens are ignored; run `oarlock auth enable` first"
        raise ApiError("access_rights_off", detail)
    return caller


def _build_issue_command(
    name: str, sha256: str | None, permissions: Permissions, ttl_ms: int, *, replace: bool = False
) -> tuple[IssueToken, str | None]:
    """Returns an `IssueToken` command and the token's newly generated secret.

    If the client supplied the hash of its own secret in `sha256`, no secret is generated, and None is returned in its
    place.
    """
    if sha256 is not None:
        return IssueToken(name, bytes.fromhex(sha256), permissions, ttl_ms, replace), None
    secret = generate_client_token(name)
    return IssueToken(name, digest_of(secret.encode()), permissions, ttl_ms, replace), secret


def _parse_permissions(model: PermissionsModel) -> Permissions:
    read, write, lock = (
        tuple(prefix.encode() for prefix in prefixes) for prefixes in (model.read, model.write, model.lock)
    )
    return Permissions(read, write, lock, tuple(model.call), model.admin)


def _token_model(token: Token) -> TokenModel:
    permissions, expires_at = own_permissions(token.rights), None
    if token.expires_ms:
        expires_at = datetime.datetime.fromtimestamp(token.expires_ms // 1000, datetime.UTC).isoformat()
    read, write, lock = (
        [prefix.decode() for prefix in prefixes] for prefixes in (permissions.read, permissions.write, permissions.lock)
    )
    return TokenModel(
        name=token.name,
        sha256="" if token.is_user else token.digest.hex(),
        certificate=token.digest == NO_SECRET and token.password_hash is None,
        user=token.is_user,
        roles=list(token.roles),
        expires_at=expires_at,
        read=read,
        write=write,
        lock=lock,
        call=list(permissions.calls),
        admin=token.rights.admin,
    )
