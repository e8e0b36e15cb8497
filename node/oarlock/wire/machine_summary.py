"""Summarizes a custom state machine from the members' statuses. The functions are pure.

The overview, the status commands and the operator all use this summary. Any token may read the overview, so the summary
omits the reason for a failed activation, which can quote a stored key.
"""

from collections.abc import Iterable

from pydantic import BaseModel, ConfigDict

from oarlock.wire.admin_models import Role, State, StatusResponse

_OUTSIDE_THE_CLUSTER = (State.STALE, State.COPIED, State.REMOVED)


class MachineSummary(BaseModel):
    """The class versions and the failed timers of a custom state machine."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    active_version: int
    held_version: int | None = None  # The newer version whose activation a member holds back.
    pending_version: int | None = None  # The version that the leader is trying to activate.
    migration_failed: bool = False  # Whether the leader's last attempt to activate its version failed.
    restricted_tables: list[str] = []  # The tables on which some member rejects writes while it is the leader.
    failed_timers: int = 0


def summarize_machine(statuses: Iterable[StatusResponse]) -> MachineSummary | None:
    """Returns the summary, or None if no member reports an active class version, as with the key-value store."""
    members = [status for status in statuses if status.class_version and status.state not in _OUTSIDE_THE_CLUSTER]
    if not members:
        return None
    latest = max(members, key=lambda status: status.applied_index)
    # A member that has not applied the latest activation would still report that version as inactive.
    current = [status for status in members if status.class_version == latest.class_version]
    # A former leader keeps its failure, even while its successor runs a corrected migration.
    leader = max((status for status in current if status.role is Role.LEADER), key=lambda s: s.term, default=None)
    return MachineSummary(
        active_version=latest.class_version,
        held_version=max(status.held_class_version for status in current) or None,
        pending_version=(leader.pending_class_version or None) if leader else None,
        migration_failed=leader is not None and bool(leader.class_version_failure),
        restricted_tables=sorted({table for status in current for table in status.restricted_tables}),
        failed_timers=latest.failed_timers,
    )


def describe_machine(summary: MachineSummary) -> str:
    """Returns the summary as sentences on one line."""
    sentences = [f"Class version {summary.active_version} is active."]
    if summary.held_version:
        sentences.append(f"The activation of version {summary.held_version} is held.")
    target = f"version {summary.pending_version}" if summary.pending_version else "the new version"
    if summary.migration_failed:
        sentences.append(f"The migration to {target} has failed.")
    elif summary.pending_version:
        sentences.append(f"The leader is activating {target}.")
    if summary.restricted_tables:
        sentences.append(describe_restriction(summary.restricted_tables))
    if summary.failed_timers:
        sentences.append(f"{describe_failed_timers(summary.failed_timers)}.")
    return " ".join(sentences)


def describe_restriction(tables: Iterable[str]) -> str:
    return (
        f"Until the new version is active, a leader that runs it may reject writes to {', '.join(tables)}, because an"
        " index was removed or may have changed."
    )


def describe_failed_timers(count: int) -> str:
    return "1 timer has failed" if count == 1 else f"{count:,} timers have failed"
