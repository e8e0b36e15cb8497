"""Checks at startup whether the data directory is a copy. The check runs before the member connects to any peer.

The member also accepts no peer until the check is complete. If the directory is a copy, the member enters the state
Copied. In that state, the member does not run Raft, so it has no peers and cannot vote. It can leave the state through
a quorum recovery. See safety rules 37 (quorum recovery), 38 (copy isolation) and 39 (duplicate processes).
"""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Sequence
from typing import TYPE_CHECKING

from oarlock.base.event_logging import log
from oarlock.cluster.scope import address_of
from oarlock.raft.types import PlacedConfiguration
from oarlock.runtime.errors import Disabled
from oarlock.runtime.startup.data_origin import foreign_origin, previous_url, without_original_urls
from oarlock.runtime.startup.log_summary import LogSummary, peek_log_summary

if TYPE_CHECKING:
    from oarlock.runtime.node import Node

DETACH = (
    "To turn the copy into an independent cluster, run `kubectl raft detach`. Without Kubernetes, give the copy its own"
    " scope and cluster token, and run `oarlock cluster recover` with the peer URLs of the copy"
)


async def check_before_opening(node: Node) -> LogSummary | None:
    """Returns a summary of the log if the data directory is known to be a copy, and None otherwise. Modifies no file.

    This check reads the log an additional time, so it is skipped if the directory already records this member's scope
    (the name of its installation). It is also skipped if neither the directory nor the member has a scope. In both
    cases, `detect_copy` looks for a copy later, once the log is open.
    """
    identity = node.directory.identity
    needs_binding = identity.cluster_id is not None and not identity.scope and node.settings.effective_scope
    if node.participation.copied_from is None and not needs_binding:
        return None
    summary = await asyncio.to_thread(peek_log_summary, node.directory)
    node.participation.copied_from = node.participation.copied_from or foreign_origin(
        identity, node.settings, summary.configurations
    )
    return summary if node.participation.copied_from is not None else None


async def detect_copy(node: Node, configurations: Sequence[PlacedConfiguration]) -> None:
    """Sets `node.participation.copied_from` if the configurations show that the data is a copy.

    If a member runs at a new address, either it has moved or its data was copied. The data is a copy if a different
    process responds under the member's node ID at the previous address.
    """
    node.participation.copied_from = node.participation.copied_from or foreign_origin(
        node.directory.identity, node.settings, configurations
    )
    previous = previous_url(node.node_id, node.settings, configurations)
    if node.participation.copied_from is None and previous is not None and await node.transport.runs_at(previous):
        node.participation.copied_from = address_of(previous)


def unbound_scope(node: Node, configurations: Sequence[PlacedConfiguration]) -> str | None:
    """Returns the scope to store in the data directory, or None if there is nothing to store.

    Call this function only for a directory that is not a copy.

    If the directory has no configuration yet, there is no way to tell which installation its data came from. The scope
    is then stored at a later startup.
    """
    identity, scope = node.directory.identity, node.settings.effective_scope
    return scope if scope and scope != identity.scope and identity.cluster_id and configurations else None


def as_reported(node: Node, summary: LogSummary) -> LogSummary:
    """Returns the log summary as the member reports it. A copy reports its own URLs instead of the original's URLs."""
    if node.participation.copied_from is None:
        return summary
    configurations = tuple(
        without_original_urls(placed, node.node_id, node.settings) for placed in summary.configurations
    )
    return dataclasses.replace(summary, configurations=configurations)


def disable_copy(node: Node, summary: LogSummary) -> None:
    """Puts the member into the state Copied, or into Corrupt or Outdated if the copy cannot be read."""
    scope = node.settings.effective_scope
    scope_text = f"in the scope {scope}" if scope else "without a scope"
    origin = node.participation.copied_from
    cause = f"its data directory is a copy from {origin}; this member now runs at {node.settings.peer_url} {scope_text}"
    remedy = (
        f"{DETACH}. If the data directory is not a copy, restart the member with its previous scope, and make sure that"
        " no other process uses its node ID"
    )
    log.error(
        "member_copied", copied_from=node.participation.copied_from, scope=scope or None, why=cause, remedy=remedy
    )
    if (failure := node.directory.identity.diverged or summary.failure) is not None:
        summary = dataclasses.replace(summary, failure=failure)
        node.participation.disabled = Disabled("Outdated" if summary.outdated else "Corrupt", failure)
    else:
        node.participation.disabled = Disabled(
            "Copied", f"{cause}. A copied member contacts no peer and serves no client. {remedy}"
        )
    node.participation.log_summary = as_reported(node, summary)
    node.notify_changed()
