"""Defines the FastAPI routes of the admin API, through which the operator manages a member.

The polled routes and backup uploads are served without FastAPI (see `peer_port`). This module only translates between
`wire.admin_models` and the node, and makes no decisions. For example, the Raft leader decides whether a membership
change takes effect.
"""

from collections.abc import Awaitable, Callable
from typing import Annotated
from urllib.parse import quote, urlsplit

from fastapi import Depends, FastAPI, Query
from fastapi.responses import Response
from starlette.requests import Request

from oarlock.api.admin.snapshot_download import snapshot_response
from oarlock.api.admin.status import frozen_response
from oarlock.api.admin.tokens import TOKEN_TAGS, TokenAdmin, add_token_routes, cluster_caller
from oarlock.api.framework.app_factory import (
    STRICT_QUERY,
    add_routes,
    json_response,
    limits_of,
    make_app,
    make_router,
    node_of,
    with_timeout,
)
from oarlock.api.http.asgi import CERTIFICATE
from oarlock.api.http.errors import bad_request
from oarlock.api.limits import MAX_ADMIN_TIMEOUT_SECONDS, Limits
from oarlock.cluster.transfer_reasons import TransferReason
from oarlock.peers.handshake import BadHandshake, split_url
from oarlock.peers.log_page import CLUSTER_HEADER
from oarlock.raft.types import Member
from oarlock.runtime.admin.restore import RestoreSource
from oarlock.runtime.lifecycle.client_gate import ADMIN_DRAIN
from oarlock.runtime.node import Node
from oarlock.service.auth import CLUSTER, audit
from oarlock.tls import peer_names
from oarlock.wire.admin_models import (
    BootstrapRequest,
    BootstrapResponse,
    ClearAlarmResponse,
    ConfigurationRequest,
    ConfigurationResponse,
    DefragmentResponse,
    Drain,
    DrainRequest,
    DrainResponse,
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

DESCRIPTION = "The admin API of a member, which is served on the peer port. Every request requires the cluster token."
TAGS = {
    "Cluster": "Bootstrap a cluster, change its membership, transfer leadership, and check that it has a quorum.",
    "Member": "Drain, defragment or reset one member, clear its alarm, or store the UIDs of its Pod and volume.",
    "Snapshots": "Take a snapshot, or download a snapshot to use as a backup.",
    "Quorum recovery": "Create a new cluster from a surviving member after the quorum is permanently lost.",
    **TOKEN_TAGS,
}

Timeout = Annotated[
    float | None,
    Query(gt=0, le=MAX_ADMIN_TIMEOUT_SECONDS, description="How many seconds to wait before returning 504."),
]
Fresh = Annotated[bool, Query(description="If false, return the latest snapshot instead of taking a new one.")]

router = make_router()


def admin_app(node: Node, limits: Limits) -> FastAPI:
    app = make_app(node, limits, "Oarlock admin API", DESCRIPTION, TAGS, docs=False)
    add_token_routes(app, TokenAdmin(node, limits), "/admin", cluster_caller)
    add_routes(app, router)
    return app


def audit_as(action: str) -> Callable[[Request], Awaitable[None]]:
    """Returns a FastAPI dependency that records each request in the audit log, even one that is later rejected."""

    async def write_audit_record(request: Request) -> None:
        certificate_names = peer_names(request.scope.get(CERTIFICATE) or {})
        audit(node_of(request), CLUSTER, action, **({"certificate": certificate_names[0]} if certificate_names else {}))

    return write_audit_record


@router.post(
    "/admin/bootstrap",
    tags=["Cluster"],
    summary="Bootstrap a cluster",
    response_model=BootstrapResponse,
    dependencies=[Depends(audit_as("bootstrap"))],
)
async def bootstrap(request: Request, body: BootstrapRequest) -> Response:
    """Makes this Idle member the first voter of a new cluster. With `restore`, the cluster starts from a backup
    that was uploaded to this member. A retry of the same request returns the same response. Once the member is
    bootstrapped, any other bootstrap request returns 409. A member that knows of an existing cluster also returns 409,
    unless the request has `restore` or `force_empty`."""
    node = node_of(request)
    arguments, restored = (body.request_id, body.cluster_id, body.min_voters), None
    if body.restore is None:
        cluster_id = await node.bootstrap(
            *arguments, force_empty=bool(body.force_empty), authentication=body.authentication
        )
    else:
        restore = body.restore
        source = RestoreSource(
            restore.digest,
            restore.prefix,
            restore.keep_tokens,
            restore.keep_revision,
            restore.jump,
            body.authentication,
        )
        cluster_id, summary = await node.restore(*arguments, source)
        restored = RestoredModel(revision=summary.revision, keys=summary.keys, content_hash=summary.content_hash)
    return json_response(BootstrapResponse(cluster_id=cluster_id, node_id=node.node_id, restored=restored))


@router.put(
    "/admin/configuration",
    tags=["Cluster"],
    summary="Change the membership",
    response_model=ConfigurationResponse,
    dependencies=[Depends(audit_as("change_members"))],
)
async def configuration(request: Request, body: ConfigurationRequest, timeout_seconds: Timeout = None) -> Response:
    """Replaces the voters and learners of the cluster. `if_config` must be the ID of the latest configuration.
    Waits until the whole change is committed, and returns the ID of the resulting configuration. Only the leader
    serves this request."""
    seconds = timeout_seconds or limits_of(request).admin_seconds
    voters = [_parse_member(member) for member in body.voters]
    learners = [_parse_member(member) for member in body.learners]
    change = node_of(request).change_configuration(voters, learners, body.if_config, seconds)
    return json_response(ConfigurationResponse(id=await with_timeout(change, seconds, "the membership change")))


@router.post(
    "/admin/transfer",
    tags=["Cluster"],
    summary="Transfer leadership",
    response_model=TransferResponse,
    dependencies=[Depends(audit_as("transfer_leadership"))],
)
async def transfer(request: Request, body: TransferRequest, timeout_seconds: Timeout = None) -> Response:
    """Transfers leadership to the voter `target`, and returns the new leader and its term. Only the leader serves
    this request."""
    seconds = timeout_seconds or limits_of(request).admin_seconds
    reason = body.reason or TransferReason.REQUEST
    leader, term = await with_timeout(
        node_of(request).transfer(body.target, seconds, reason), seconds, "the leadership transfer"
    )
    return json_response(TransferResponse(leader=leader, term=term))


@router.post(
    "/admin/snapshot",
    tags=["Snapshots"],
    summary="Take a snapshot",
    response_model=SnapshotResponse,
)
async def snapshot(request: Request) -> Response:
    """Takes a snapshot on this member, and returns its log index, term, size and digest once it is durable."""
    meta = await node_of(request).take_snapshot()
    response = SnapshotResponse(index=meta.index, term=meta.term, size_bytes=meta.size_bytes, digest=meta.digest)
    return json_response(response)


@router.get(
    "/admin/snapshot",
    tags=["Snapshots"],
    summary="Download a backup",
    response_class=Response,
    dependencies=[STRICT_QUERY],
)
async def backup(request: Request, fresh: Fresh = True) -> Response:
    """Returns an up-to-date snapshot as a file, like `GET /v1/snapshot` on the client port. The
    `Oarlock-Snapshot-Revision` header contains the snapshot's revision."""
    node = node_of(request)
    headers = {CLUSTER_HEADER: quote(node.cluster_id or "")}
    return await snapshot_response(node, limits_of(request), CLUSTER, headers, fresh=fresh, revision=True)


@router.post(
    "/admin/drain",
    tags=["Member"],
    summary="Move the member's clients to other members",
    response_model=DrainResponse,
    dependencies=[Depends(audit_as("drain_member"))],
)
async def drain(request: Request, body: DrainRequest) -> Response:
    """Makes the readiness probe fail, and sends the member's clients away after `delay_seconds`. The response
    returns immediately, and `GET /admin/status` reports the progress. The member accepts clients again
    `ttl_seconds` after the latest request, so a TTL of 0 cancels the drain."""
    node = node_of(request)
    node.drain_clients(body.node_id, body.delay_seconds, body.ttl_seconds, body.owner or ADMIN_DRAIN)
    return json_response(DrainResponse(drain=Drain(node.drain.stage)))


@router.post(
    "/admin/defragment",
    tags=["Member"],
    summary="Return the free space in the state file to the file system",
    response_model=DefragmentResponse,
    dependencies=[Depends(audit_as("defragment"))],
)
async def defragment(request: Request) -> Response:
    """Replaces this member's state file by a compact copy while the member keeps serving, and returns the file's
    size before and after. The work continues if the client disconnects, and concurrent requests share one run."""
    node = node_of(request)
    result = await node.defragment()
    return json_response(DefragmentResponse(node_id=node.node_id, **result._asdict()))


@router.post(
    "/admin/clear-alarm",
    tags=["Member"],
    summary="Clear the alarm of a repair that changed results",
    response_model=ClearAlarmResponse,
    dependencies=[Depends(audit_as("clear_alarm"))],
)
async def clear_alarm(request: Request) -> Response:
    """Durably clears `storage.repair_alarm` in this member's status. The data does not change."""
    node = node_of(request)
    return json_response(ClearAlarmResponse(node_id=node.node_id, cleared=await node.clear_alarm()))


@router.post(
    "/admin/reset",
    tags=["Member"],
    summary="Reset the member",
    response_model=ResetResponse,
    dependencies=[Depends(audit_as("reset_member"))],
)
async def reset(request: Request, body: ResetRequest) -> Response:
    """Quarantines the member's data, and makes the member Idle with a new node ID.

    Remove the member from its cluster first. Otherwise the reset is rejected. The removal is not needed if
    the member's state is Corrupt, Stale or Removed. A frozen member needs no removal either, but can be reset only
    if `recovered_as` is set to the ID of the new cluster that the quorum recovery created.
    """
    node_id, quarantine = await node_of(request).reset(body.request_id, body.node_id, body.recovered_as)
    return json_response(ResetResponse(node_id=node_id, quarantine=str(quarantine)))


@router.post(
    "/admin/freeze",
    tags=["Quorum recovery"],
    summary="Freeze the member",
    response_model=FrozenResponse,
    dependencies=[Depends(audit_as("freeze_member"))],
)
async def freeze(request: Request, body: FreezeRequest, timeout_seconds: Timeout = None) -> Response:
    """Stops the member from voting and from serving clients, until it is unfrozen or its cluster is recovered.
    Returns the index and term of the member's last log entry, and the Raft configurations that may be active."""
    node = node_of(request)
    seconds = timeout_seconds or limits_of(request).admin_seconds
    freeze = node.freeze(body.request_id, body.cluster_id, body.survivor)
    frozen = await with_timeout(freeze, seconds, "the freeze")
    return json_response(frozen_response(node.node_id, node.cluster_id, frozen))


@router.post(
    "/admin/unfreeze",
    tags=["Quorum recovery"],
    summary="Unfreeze the member",
    status_code=204,
    dependencies=[Depends(audit_as("unfreeze_member"))],
)
async def unfreeze(request: Request, body: UnfreezeRequest) -> Response:
    """Lets a frozen member participate in its cluster again. `request_id` must match the latest freeze request."""
    await node_of(request).unfreeze(body.request_id)
    return Response(status_code=204)


@router.post(
    "/admin/recover",
    tags=["Quorum recovery"],
    summary="Recover the cluster from this member",
    response_model=RecoverResponse,
    dependencies=[Depends(audit_as("recover_cluster"))],
)
async def recover(request: Request, body: RecoverRequest) -> Response:
    """Creates a new cluster from this member's data, with this member as its first voter. Use it after the old
    cluster has permanently lost its quorum. The member must be frozen, and `request_id` must match the latest
    freeze request."""
    recovery = await node_of(request).recover_cluster(body.request_id, body.cluster_id, body.min_voters, body.jump)
    return json_response(RecoverResponse(**recovery._asdict()))


@router.put(
    "/admin/notes",
    tags=["Member"],
    summary="Store the UIDs of the member's Pod and volume",
    status_code=204,
)
async def notes(request: Request, body: NotesRequest) -> Response:
    """Stores the UIDs of the member's Pod and volume, which `GET /admin/status` then reports to the operator."""
    await node_of(request).record_uids(body.pod_uid, body.volume_uid)
    return Response(status_code=204)


@router.post(
    "/admin/access",
    tags=["Authentication"],
    summary="Enable or disable authentication",
    response_model=AuthResponse,
)
async def access(request: Request, body: AuthRequest) -> Response:
    """Sets whether the client port requires a token. Enabling authentication also issues a token for an
    administrator. The new token replaces any token with the same name."""
    return json_response(await TokenAdmin(node_of(request), limits_of(request)).switch_auth(body))


def _parse_member(model: MemberModel) -> Member:
    """Converts a member from its wire model.

    Raises a 400 for an unusable URL, which would otherwise be written to every member's log.
    """
    try:
        split_url(model.peer_url)
        _ = urlsplit(model.client_url).port  # Reading the attribute validates the port.
    except BadHandshake as e:
        raise bad_request(f"{model.id}: {e}") from None
    except ValueError as e:
        raise bad_request(f"{model.id}: client_url {model.client_url!r}: {e}") from None
    return Member(model.id, model.peer_url, model.client_url, model.promote)
