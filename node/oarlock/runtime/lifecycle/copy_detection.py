"""Checks at startup whether the data directory is a copy. The check runs before the member connects to any peer.

The member also accepts no peer until the check is complete. If the directory is a copy, the member enters the state
Copied. In that state, the member does not run Raft, so it has no peers and cannot vote. It can leave the state through
a quorum recovery. See safety rules 37 (quorum recovery), 38 (copy isolation) and 39 (duplicate processes).

Details of safety rules 38 (copy isolation) and 39 (duplicate processes):

* The scope is stored in the same write as the cluster ID. If an earlier release has dropped it, the member derives it
  from the peer URLs of every configuration that may be active, before it contacts or accepts a peer. Without a
  configuration, it stores the scope at a later start.
* A copy starts no driver, and does not modify its log, snapshots or identity.
* A copy never reports the original's URLs, because the tools and the operator would act on the original.
* A member that starts at a new address first contacts its previous one, and becomes `Copied` if its node ID responds
  there. This works even if the original runs an earlier release.
"""

import asyncio
import dataclasses
from collections.abc import Sequence
from typing import NamedTuple

from oarlock.base.event_logging import log
from oarlock.cluster.scope import address_of
from oarlock.peers.transport import Transport
from oarlock.raft.types import PlacedConfiguration
from oarlock.runtime.errors import Disabled
from oarlock.runtime.lifecycle.parts import Parts
from oarlock.runtime.startup.data_origin import foreign_origin, previous_url, without_original_urls
from oarlock.runtime.startup.log_summary import LogSummary, peek_log_summary

DETACH = (
    "To turn the copy into an independent cluster, run `kubectl raft detach`. Without Kubernetes, give the copy its own"
    " scope and cluster token, and run `oarlock cluster recover` with the peer URLs of the copy"
)


class Copy(NamedTuple):
    origin: str
    summary: LogSummary


async def check_before_opening(parts: Parts, copied_from: str | None) -> Copy | None:
    """Returns None unless `copied_from` or the log shows that the data directory is a copy. Modifies no file.

    This check reads the log an additional time, so it is skipped if the directory already records this member's scope
    (the name of its installation). It is also skipped if neither the directory nor the member has a scope. In both
    cases, `find_origin` looks for a copy later, once the log is open.
    """
    identity = parts.directory.identity
    needs_binding = identity.cluster_id is not None and not identity.scope and parts.settings.effective_scope
    if copied_from is None and not needs_binding:
        return None
    summary = await asyncio.to_thread(peek_log_summary, parts.directory)
    origin = copied_from or foreign_origin(identity, parts.settings, summary.configurations)
    return Copy(origin, summary) if origin is not None else None


async def find_origin(parts: Parts, transport: Transport, configurations: Sequence[PlacedConfiguration]) -> str | None:
    """Returns the origin of the data if the configurations show that it is a copy.

    If a member runs at a new address, either it has moved or its data was copied. The data is a copy if a different
    process responds under the member's node ID at the previous address.
    """
    origin = foreign_origin(parts.directory.identity, parts.settings, configurations)
    previous = previous_url(parts.directory.identity.node_id, parts.settings, configurations)
    if origin is None and previous is not None and await transport.runs_at(previous):
        return address_of(previous)
    return origin


def unbound_scope(parts: Parts, configurations: Sequence[PlacedConfiguration]) -> str | None:
    """Returns the scope to store in the data directory, or None if there is nothing to store.

    Call this function only for a directory that is not a copy.

    If the directory has no configuration yet, there is no way to tell which installation its data came from. The scope
    is then stored at a later startup.
    """
    identity, scope = parts.directory.identity, parts.settings.effective_scope
    return scope if scope and scope != identity.scope and identity.cluster_id and configurations else None


def as_reported(parts: Parts, summary: LogSummary) -> LogSummary:
    """Returns the log summary as a copy reports it, with its own URLs instead of the original's URLs."""
    configurations = tuple(
        without_original_urls(placed, parts.directory.identity.node_id, parts.settings)
        for placed in summary.configurations
    )
    return dataclasses.replace(summary, configurations=configurations)


def report_copy(parts: Parts, copy: Copy) -> tuple[Disabled, LogSummary]:
    """Logs the copy, and returns what the member reports: Copied, or Corrupt or Outdated if the copy is unreadable."""
    scope, peer_url = parts.settings.effective_scope, parts.settings.peer_url
    scope_text = f"in the scope {scope}" if scope else "without a scope"
    origin, summary = copy
    cause = f"its data directory is a copy from {origin}; this member now runs at {peer_url} {scope_text}"
    remedy = (
        f"{DETACH}. If the data directory is not a copy, restart the member with its previous scope, and make sure that"
        " no other process uses its node ID"
    )
    log.error("member_copied", copied_from=origin, scope=scope or None, why=cause, remedy=remedy)
    if (failure := parts.directory.identity.diverged or summary.failure) is not None:
        summary = dataclasses.replace(summary, failure=failure)
        disabled = Disabled("Outdated" if summary.outdated else "Corrupt", failure)
    else:
        disabled = Disabled("Copied", f"{cause}. A copied member contacts no peer and serves no client. {remedy}")
    return disabled, as_reported(parts, summary)
