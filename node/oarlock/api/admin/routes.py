"""The contract between a member and its operator (`wire.admin_models`), but for `GET /admin/status` and backups
(`peer_port`).

This module translates between `wire.admin_models` and the node; it decides nothing. Membership is decided in the log.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Annotated
from urllib.parse import urlsplit

from fastapi import Depends, FastAPI, Query
from fastapi.responses import Response
from starlette.requests import Request

from oarlock.api.admin.snapshot_download import snapshot_response
from oarlock.api.admin.status import frozen_response
from oarlock.api.admin.tokens import TokenAdmin, add_token_routes, cluster_caller
from oarlock.api.framework.app_factory import json_response, known_parameters, make_app, with_timeout
from oarlock.api.http.connection import CERTIFICATE
from oarlock.api.http.errors import bad_request
from oarlock.api.http.limits import Limits
from oarlock.peers.handshake import BadHandshake, split_url
from oarlock.raft.types import Member
from oarlock.runtime.admin.restore import RestoreSource
from oarlock.runtime.node import Node
from oarlock.service.auth import CLUSTER, audit
from oarlock.tls import names_of
from oarlock.wire.admin_models import (
    BarrierResponse,
    BootstrapRequest,
    BootstrapResponse,
    ConfigurationRequest,
    ConfigurationResponse,
    FreezeRequest,
    FrozenResponse,
    MemberModel,
    NotesRequest,
    RecoverRequest,
    RecoverResponse,
    ResetRequest,
    ResetResponse,
    RestoredModel,
    SnapshotResponse,
    TransferRequest,
    TransferResponse,
    UnfreezeRequest,
)
from oarlock.wire.auth_models import AuthRequest, AuthResponse

Timeout = Annotated[float | None, Query(gt=0, le=600, description="Seconds to wait; 504 `unknown` beyond")]

no_parameters = Depends(known_parameters())
timeout_only = Depends(known_parameters("timeout_seconds"))


def admin_app(node: Node, limits: Limits) -> FastAPI:
    app = make_app("Oarlock: admin", "The contract between a member and its operator.", docs=False)
    tokens = TokenAdmin(node, limits)
    add_token_routes(app, tokens, "/admin", cluster_caller)

    def noted(action: str) -> Callable[[Request], Awaitable[None]]:
        """Of requests that change something, also of those that are refused then."""

        async def write(request: Request) -> None:
            shown = names_of(request.scope.get(CERTIFICATE) or {})
            audit(node, CLUSTER, action, **({"certificate": shown[0]} if shown else {}))

        return write

    @app.post(
        "/admin/bootstrap",
        response_model=BootstrapResponse,
        dependencies=[no_parameters, Depends(noted("bootstrap"))],
    )
    async def bootstrap(request: BootstrapRequest) -> Response:
        """Only from Idle; the same request gets the same answer, another one 409."""
        wanted, restored = (request.request_id, request.cluster_id, request.min_voters), None
        if request.restore is None:
            cluster_id = await node.bootstrap(*wanted)
        else:
            asked = request.restore
            cluster_id, made = await node.restore(*wanted, RestoreSource(asked.digest, asked.prefix, asked.keep_tokens))
            restored = RestoredModel(revision=made.revision, keys=made.keys, content_hash=made.content_hash)
        return json_response(BootstrapResponse(cluster_id=cluster_id, node_id=node.node_id, restored=restored))

    @app.put(
        "/admin/configuration",
        response_model=ConfigurationResponse,
        dependencies=[timeout_only, Depends(noted("change_members"))],
    )
    async def configuration(request: ConfigurationRequest, timeout_seconds: Timeout = None) -> Response:
        """Leader only. Answers the id of the final configuration once that is committed."""
        seconds = timeout_seconds or limits.admin_seconds
        voters = [_member(m) for m in request.voters]
        learners = [_member(m) for m in request.learners]
        change = node.change_configuration(voters, learners, request.if_config, seconds)
        return json_response(
            ConfigurationResponse(id=await with_timeout(change, seconds, "the change of configuration"))
        )

    @app.post(
        "/admin/transfer",
        response_model=TransferResponse,
        dependencies=[timeout_only, Depends(noted("transfer_leadership"))],
    )
    async def transfer(request: TransferRequest, timeout_seconds: Timeout = None) -> Response:
        """Leader only. Answers who leads afterwards."""
        seconds = timeout_seconds or limits.admin_seconds
        leader, term = await with_timeout(node.transfer(request.target, seconds), seconds, "the transfer of leadership")
        return json_response(TransferResponse(leader=leader, term=term))

    @app.get("/admin/barrier", response_model=BarrierResponse, dependencies=[timeout_only])
    async def barrier(timeout_seconds: Timeout = None) -> Response:
        """A linearizable no-op: it answers only with a majority."""
        seconds = timeout_seconds or limits.request_seconds
        index, term = await with_timeout(node.barrier(seconds), seconds, "the barrier", changes=False)
        return json_response(BarrierResponse(index=index, term=term))

    @app.post("/admin/snapshot", response_model=SnapshotResponse, dependencies=[no_parameters])
    async def snapshot() -> Response:
        """Takes one now and answers when it is durable."""
        meta = await node.take_snapshot()
        answer = SnapshotResponse(index=meta.index, term=meta.term, size_bytes=meta.size_bytes, digest=meta.digest)
        return json_response(answer)

    @app.get("/admin/snapshot", response_class=Response, dependencies=[no_parameters])
    async def backup() -> Response:
        """A snapshot of now as a file, as `/v1/snapshot?fresh=true` gives it to clients: for backups."""
        return await snapshot_response(node, limits, CLUSTER, {}, fresh=True, revision=True)

    @app.post(
        "/admin/reset", response_model=ResetResponse, dependencies=[no_parameters, Depends(noted("reset_member"))]
    )
    async def reset(request: ResetRequest) -> Response:
        """Renames the data to a quarantine and makes a new incarnation."""
        node_id, quarantine = await node.reset(request.request_id, request.node_id, request.recovered_as)
        return json_response(ResetResponse(node_id=node_id, quarantine=str(quarantine)))

    @app.post(
        "/admin/freeze",
        response_model=FrozenResponse,
        dependencies=[timeout_only, Depends(noted("freeze_member"))],
    )
    async def freeze(request: FreezeRequest, timeout_seconds: Timeout = None) -> Response:
        """For the recovery of a lost quorum: this member neither votes nor serves until it is unfrozen."""
        seconds = timeout_seconds or limits.admin_seconds
        freeze = node.freeze(request.request_id, request.cluster_id, request.survivor)
        frozen = await with_timeout(freeze, seconds, "the freeze")
        return json_response(frozen_response(node.node_id, node.cluster_id, frozen))

    @app.post("/admin/unfreeze", status_code=204, dependencies=[no_parameters, Depends(noted("unfreeze_member"))])
    async def unfreeze(request: UnfreezeRequest) -> Response:
        """Only for the request that froze it last."""
        await node.unfreeze(request.request_id)
        return Response(status_code=204)

    @app.post(
        "/admin/recover",
        response_model=RecoverResponse,
        dependencies=[no_parameters, Depends(noted("recover_cluster"))],
    )
    async def recover(request: RecoverRequest) -> Response:
        """Makes this frozen member the first of a new cluster, with all that it holds of the lost one."""
        done = await node.recover_cluster(request.request_id, request.cluster_id, request.min_voters)
        return json_response(RecoverResponse(**done._asdict()))

    @app.put("/admin/notes", status_code=204, dependencies=[no_parameters])
    async def notes(request: NotesRequest) -> Response:
        """Records what the operator knows about this member's place; `/admin/status` repeats it."""
        await node.record_notes(request.pod_uid, request.volume_uid)
        return Response(status_code=204)

    @app.post("/admin/access", response_model=AuthResponse, dependencies=[no_parameters])
    async def access(request: AuthRequest) -> Response:
        """Turns access rights on or off. On: also issues an administrator's token."""
        return json_response(await tokens.switch(request))

    return app


def _member(model: MemberModel) -> Member:
    """Raises 400 for an address at which nobody can be called: it would stand in the log of all."""
    try:
        split_url(model.peer_url)
        _ = urlsplit(model.client_url).port  # which looks at it
    except BadHandshake as e:
        raise bad_request(f"{model.id}: {e}") from None
    except ValueError as e:
        raise bad_request(f"{model.id}: client_url {model.client_url!r}: {e}") from None
    return Member(model.id, model.peer_url, model.client_url, model.promote)
