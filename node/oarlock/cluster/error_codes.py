"""Lists every error code of the HTTP APIs with its status. The reference in docs/reference/errors.md is generated from
this table.

The codes are a stable interface: add rows, but never rename a code or change its status. A user's state machine may
return its own codes. This module imports no other module of the project.
"""

from typing import Final, Literal, NamedTuple

Variant = Literal["", "interrupted", "conflict"]
"""Some error codes appear twice in this module's table, with different HTTP statuses.

The variant tells the two entries apart.
"""


class ErrorCode(NamedTuple):
    status: int
    code: str
    meaning: str
    variant: Variant = ""


CLIENT_ERRORS: Final = (
    ErrorCode(307, "redirect", "With `?redirect=true`, a follower redirects the client to the leader."),
    ErrorCode(400, "invalid_argument", "A parameter, a header or the body is not valid."),
    ErrorCode(400, "empty_key", "The key is empty, or a request tries to delete all keys without `all=true`."),
    ErrorCode(400, "duplicate_key", "A transaction writes one key twice."),
    ErrorCode(400, "unknown_parameter", "The route does not support this query parameter."),
    ErrorCode(
        400,
        "future_revision",
        "The revision does not exist yet. For a read, the field `current_revision` contains the latest revision.",
    ),
    ErrorCode(400, "malformed_request", "The request is not valid HTTP."),
    ErrorCode(400, "tls_required", "The port accepts only [TLS](../run/security.md#tls)."),
    ErrorCode(401, "unauthenticated", "The token is missing, unknown, expired or revoked."),
    ErrorCode(
        403,
        "certificate_required",
        "The member requires a [client certificate](../run/security.md#client-certificates).",
    ),
    ErrorCode(403, "forbidden", "The token lacks a [permission](../run/security.md#permissions)."),
    ErrorCode(
        403,
        "foreign_origin",
        "A web page of [another site](../run/security.md#browsers) may have sent the request.",
    ),
    ErrorCode(404, "key_not_found", "The key does not exist."),
    ErrorCode(404, "lease_not_found", "The lease has expired, was revoked, or never existed."),
    ErrorCode(404, "not_elected", "The election has no leader."),
    ErrorCode(404, "token_not_found", "No token with this name exists."),
    ErrorCode(
        404,
        "no_such_route",
        "This port does not serve the path, or the path belongs to a state machine that this cluster does not run.",
    ),
    ErrorCode(404, "no_such_command", "The custom state machine has no command with this name."),
    ErrorCode(404, "no_such_query", "The custom state machine has no query with this name."),
    ErrorCode(404, "no_such_table", "The custom state machine has no table or value with this name."),
    ErrorCode(404, "no_such_timer", "The custom state machine has no failed timer with this ID."),
    ErrorCode(405, "method_not_allowed", "The route does not support the method. See the `Allow` header."),
    ErrorCode(408, "request_timeout", "The client sent the request too slowly."),
    ErrorCode(408, "client_left", "The client closed its side of the connection while its write was waiting."),
    ErrorCode(
        409,
        "held",
        "Another client holds the lock or leads the election. The response contains that client's fencing `token`."
        " It also contains the `owner` of the lock, or the `value` of the election.",
    ),
    ErrorCode(
        409,
        "place_lost",
        "The client's queue entry, or the grant that a repeated request refers to, is gone. The outcome is `unknown`.",
    ),
    ErrorCode(
        409,
        "idempotency_expired",
        "The `Idempotency-Key` is so old that the cluster cannot tell whether it has already applied the request."
        " The field `key_age_seconds` contains the key's age.",
    ),
    ErrorCode(409, "not_an_integer", "An increment found a value that is not a decimal signed 64-bit integer."),
    ErrorCode(409, "integer_overflow", "The result of an increment would not be a signed 64-bit integer."),
    ErrorCode(409, "token_exists", "A token with this name already exists."),
    ErrorCode(409, "access_rights_off", "Tokens cannot be managed on this port while authentication is disabled."),
    ErrorCode(409, "rejected", "A [custom state machine](../machines/write.md) rejected the call."),
    ErrorCode(409, "not_yet", "A command raised `NotYet`, and did not succeed within `wait_seconds`."),
    ErrorCode(409, "unique_violation", "A command would give two rows the same key in a unique index."),
    ErrorCode(409, "invalid_page", "The cursor or the limit for a page of an index is not valid."),
    ErrorCode(409, "too_many_timers", "A command would exceed the limit on pending and failed timers."),
    ErrorCode(409, "nothing_applied", "A snapshot was requested before any entry had been applied."),
    ErrorCode(
        410,
        "compacted",
        "The revision has been compacted. For a read or a watch, the field `compact_revision` contains the oldest"
        " revision that can still be read. A member that finds damaged data also ends its watches with this code.",
    ),
    ErrorCode(
        412,
        "precondition_failed",
        "A condition such as `If-Match` is not met. If the condition applies to a key, the field"
        " `current_mod_revision` contains the key's current revision.",
    ),
    ErrorCode(412, "stale_fence", "The fencing token does not belong to the current holder of the lock."),
    ErrorCode(413, "request_too_large", "The key or the body exceeds a [limit](limits.md)."),
    ErrorCode(415, "not_grpc", "The path is a gRPC method, but the HTTP/2 request is not a gRPC call."),
    ErrorCode(415, "packed_body", "The request has a `Content-Encoding`, which members do not decode."),
    ErrorCode(421, "other_cluster", "The member does not belong to the cluster in the header `Oarlock-Cluster`."),
    ErrorCode(422, "idempotency_key_reused", "The `Idempotency-Key` was used for a different request."),
    ErrorCode(
        429, "overloaded", "The member has too much work, or lacks a resource such as memory. See `Retry-After`."
    ),
    ErrorCode(429, "idempotency_full", "The limit on stored idempotency keys has been reached. See `Retry-After`."),
    ErrorCode(429, "too_many_leases", "The cluster has reached its limit on leases, or on keys with a TTL."),
    ErrorCode(429, "too_many_tokens", "The cluster has reached its limit on the number of tokens."),
    ErrorCode(431, "headers_too_large", "The request line and the headers exceed their limit."),
    ErrorCode(500, "internal", "The member failed unexpectedly. See its log for the cause."),
    ErrorCode(500, "unknown_status", "A newer member returned a result that this member does not understand."),
    ErrorCode(500, "machine_error", "A command or query of a custom state machine raised an exception."),
    ErrorCode(500, "command_timeout", "A command of a custom state machine exceeded its time limit."),
    ErrorCode(500, "query_timeout", "A query of a custom state machine exceeded its time limit."),
    ErrorCode(500, "disk_failed", "The member could not write to its disk."),
    ErrorCode(500, "snapshot_failed", "The member could not take a snapshot."),
    ErrorCode(501, "unsupported_transfer_encoding", "The `Transfer-Encoding` is not `chunked`."),
    ErrorCode(501, "no_streams", "The ASGI server that hosts this member does not support streaming responses."),
    ErrorCode(503, "no_leader", "The member does not know of a leader."),
    ErrorCode(503, "not_ready", "The member is starting or stopping, or is embedded and has failed."),
    ErrorCode(503, "replaying", "The member is still replaying its log."),
    ErrorCode(503, "idle", "The member does not belong to a cluster yet, or has lost its data."),
    ErrorCode(503, "awaiting_members", "A new cluster rejects writes until `min_voters` members have joined."),
    ErrorCode(503, "superseded", "The write was not applied, because another leader replaced its log entry."),
    ErrorCode(503, "stopping", "The member is stopping, or is sending its clients to other members."),
    ErrorCode(503, "removed", "The member was removed from the cluster."),
    ErrorCode(
        503,
        "state_damaged",
        "The request needs data that is [damaged](../run/recover.md#repair-a-damaged-state) on this member, or the"
        " member is repairing its state.",
    ),
    ErrorCode(503, "corrupt", "The member's data is damaged or has diverged."),
    ErrorCode(
        503,
        "outdated",
        "The member's data needs a newer version of Oarlock or of the state machine, or was written by a different"
        " state machine.",
    ),
    ErrorCode(503, "frozen", "The member is frozen for a quorum recovery."),
    ErrorCode(
        503,
        "copied",
        "The member runs on a [copy](../run/recover.md#restore-or-copy-volumes) of another member's data.",
    ),
    ErrorCode(503, "too_many_connections", "The port is at its connection limit, and has no idle connection to close."),
    ErrorCode(
        503,
        "too_slow",
        "The client stopped reading a stream. For a watch, the field `from` contains the revision at which to resume.",
    ),
    ErrorCode(503, "rights_changed", "The token's permissions changed while the request was in progress."),
    ErrorCode(
        503,
        "version_not_in_force",
        "The cluster version or the class version that this request needs is not active yet.",
    ),
    ErrorCode(503, "lease_exists", "The lease ID that the member generated is already in use. Retry the request."),
    ErrorCode(503, "clock_skew", "The leader's clock is far ahead. Synchronize the clocks, and retry the request."),
    ErrorCode(503, "no_snapshot", "The member has no snapshot yet."),
    ErrorCode(503, "disk_slow", "A snapshot failed because the member took too long to sync its log to disk."),
    ErrorCode(504, "timeout", "The cluster did not respond in time. For a write, the outcome is `unknown`."),
    ErrorCode(504, "forward_broken", "The connection to the leader broke after the write was forwarded."),
    ErrorCode(504, "leadership_lost", "The member lost its leadership before the write was committed."),
    ErrorCode(
        504,
        "snapshot_installed",
        "The member installed a snapshot from the leader while the write was pending, so it cannot tell whether the"
        " write was applied.",
    ),
    ErrorCode(504, "stopping", "The member stopped before the write's result was known.", "interrupted"),
    ErrorCode(507, "out_of_space", "Half or more of the voters are low on disk space. Reads and deletes still work."),
)

ADMIN_ERRORS: Final = (
    ErrorCode(400, "bad_request", "The configuration has no voter, an invalid node ID, or a duplicate member."),
    ErrorCode(400, "wrong_digest", "The SHA-256 digest of the uploaded backup does not match the digest in the path."),
    ErrorCode(401, "unauthorized", "The cluster token is missing or wrong."),
    ErrorCode(403, "wrong_certificate", "A peer's certificate does not match its URL."),
    ErrorCode(409, "already_bootstrapped", "A different request has already bootstrapped this member."),
    ErrorCode(409, "not_idle", "The member already belongs to a cluster."),
    ErrorCode(409, "cluster_exists", "The member knows of an existing cluster, so it rejects a bootstrap or restore."),
    ErrorCode(409, "no_such_backup", "The backup has not been uploaded to this member."),
    ErrorCode(409, "tombstoned", "The node ID belongs to a removed member, and can never be used again."),
    ErrorCode(
        409, "would_lose_quorum", "The leader cannot reach a majority of the voters in the requested configuration."
    ),
    ErrorCode(409, "address_taken", "Another member already has the peer URL of the new voter."),
    ErrorCode(409, "member_unreachable", "The leader cannot reach the new member."),
    ErrorCode(409, "member_refused", "The new member rejected the leader's handshake."),
    ErrorCode(409, "superseded", "Another leader replaced the log entry of the membership change.", "conflict"),
    ErrorCode(409, "bad_target", "The target of the leadership transfer is unknown, or is not a voter."),
    ErrorCode(409, "still_a_member", "The member cannot be reset before its removal is committed."),
    ErrorCode(409, "wrong_node", "The node ID in the reset request is not this member's node ID."),
    ErrorCode(409, "frozen", "A frozen member can be reset only after its cluster has been recovered.", "conflict"),
    ErrorCode(409, "idle", "A member without a cluster cannot be frozen.", "conflict"),
    ErrorCode(409, "removed", "A removed member cannot be frozen.", "conflict"),
    ErrorCode(409, "wrong_cluster", "The cluster ID in the freeze request is not this member's cluster ID."),
    ErrorCode(
        409,
        "frozen_by_another",
        "The member cannot be unfrozen, because it was last frozen with a different `request_id`.",
    ),
    ErrorCode(409, "not_frozen", "The member is not frozen, or was frozen with a different `request_id`."),
    ErrorCode(409, "not_chosen", "The quorum recovery has chosen to use a different member's data."),
    ErrorCode(409, "recovered", "The quorum recovery has already been carried out, and cannot be canceled."),
    ErrorCode(409, "unreadable", "The frozen member cannot read its data."),
    ErrorCode(409, "empty", "The frozen member has no data from which the cluster could be recovered."),
    ErrorCode(409, "cannot_recover", "A quorum recovery cannot create a new cluster from this member's data."),
    ErrorCode(409, "cannot_defragment", "The member cannot defragment now. The message gives the reason."),
    ErrorCode(411, "length_required", "The upload of a backup has no `Content-Length`."),
    ErrorCode(
        421, "not_leader", "The request must go to the leader. The field `leader` contains the leader's node ID."
    ),
    ErrorCode(422, "bad_backup", "The backup is damaged, or cannot be restored as requested."),
    ErrorCode(425, "not_caught_up", "A new voter must first join as a learner and apply the log to an intact state."),
    ErrorCode(500, "defragmentation_failed", "The defragmentation failed. The previous state file stays in use."),
    ErrorCode(504, "transfer_timeout", "The target of the leadership transfer did not become the leader in time."),
)

_STATUSES: Final = {(row.code, row.variant): row.status for row in (*CLIENT_ERRORS, *ADMIN_ERRORS)}


def http_status(code: str, variant: Variant = "") -> int:
    """Returns the HTTP status of an error code.

    If the leader runs a newer version, it may send a code that is not in the table. Such a code gets the status 503, or
    504 if `variant` is `interrupted`, which means that a write was proposed and its outcome is unknown.
    """
    unknown = 504 if variant == "interrupted" else 503
    return _STATUSES.get((code, variant)) or _STATUSES.get((code, ""), unknown)
