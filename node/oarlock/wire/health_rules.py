"""Finds the problems that the members' statuses show. The functions are pure.

The operator's conditions, `kubectl raft doctor` and the overview all apply these rules, so they agree whenever they
have the same statuses. Any token may read the overview, so no symptom quotes stored data.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from oarlock.cluster import problems
from oarlock.cluster.problems import Problem, Severity
from oarlock.cluster.quorum_size import quorum
from oarlock.cluster.remedies import DISK_IS_FULL
from oarlock.wire.admin_models import State, StatusResponse
from oarlock.wire.machine_summary import describe_failed_timers, describe_restriction

_STATES_WITH_STORAGE = (State.PARTICIPATING, State.LAGGING, State.ISOLATED, State.REPLAYING)
"""In the other states, and on a failed member, `storage.failure` only repeats the reason for the member's state."""


class Symptom(NamedTuple):
    """One occurrence of a problem. `summary` is a sentence without a period, and `detail` has whole sentences."""

    problem: Problem
    member: str | None  # the node ID, or None if the symptom concerns the whole cluster
    summary: str
    detail: str
    own_severity: Severity | None = None  # replaces the severity of the problem

    @property
    def severity(self) -> Severity:
        return self.own_severity or self.problem.severity

    @property
    def text(self) -> str:
        return f"{self.summary}. {self.detail}".strip()


def sentence(text: str) -> str:
    """Turns a member's message, such as the reason for its state, into a capitalized sentence with a period."""
    return f"{text[:1].upper()}{text[1:].removesuffix('.')}." if text else ""


def examine_storage(status: StatusResponse) -> Iterator[Symptom]:
    member, name, storage = status.node_id, status.name, status.storage
    if storage.integrity == "repairing":
        yield Symptom(problems.STATE_DAMAGED, member, f"{name} is repairing its damaged state", "", "warning")
    elif storage.integrity != "intact":
        detail = sentence(status.reason) or "It has no intact copy to repair it from."
        yield Symptom(problems.STATE_DAMAGED, member, f"{name} has a damaged state", detail)
    if storage.repair_alarm:
        summary = f"A repair of {name} may have undone acknowledged writes"
        yield Symptom(problems.REPAIR_CHANGED_RESULTS, member, summary, sentence(storage.repair_alarm))
    has_failed = not storage.healthy and status.state in _STATES_WITH_STORAGE and not status.failed
    is_full = has_failed and storage.failure in (None, DISK_IS_FULL)
    if has_failed and not is_full:
        yield Symptom(problems.STORAGE_FAILED, member, f"{name} has a storage failure", sentence(storage.failure or ""))
    if storage.low_on_space or is_full:
        summary = f"{name} has a full disk" if is_full else f"{name} is low on disk space"
        yield Symptom(problems.DISK_FULL, member, summary, "")


def examine_machine(leader: StatusResponse) -> Iterator[Symptom]:
    if leader.restricted_tables:
        summary = f"The leader may reject writes to {', '.join(leader.restricted_tables)}"
        yield Symptom(problems.TABLES_RESTRICTED, None, summary, describe_restriction(leader.restricted_tables))
    if leader.failed_timers:
        detail = "A failed timer is kept until an administrator retries or discards it."
        yield Symptom(problems.TIMERS_FAILED, None, describe_failed_timers(leader.failed_timers), detail)
    if leader.failing_periodic_commands:
        summary = f"The latest periodic run of {', '.join(leader.failing_periodic_commands)} has failed"
        yield Symptom(problems.PERIODIC_COMMAND_FAILS, None, summary, problems.PERIODIC_COMMAND_FAILS.cause)


def examine_duplicates(statuses: Iterable[StatusResponse]) -> Iterator[Symptom]:
    for node_id in sorted({node_id for status in statuses for node_id in status.duplicates}):
        summary = f"A second process claims to be {node_id.rpartition('-')[0] or node_id}"
        detail = f"It runs on a copy of the data of {node_id}, and the members reject it."
        yield Symptom(problems.DUPLICATE_MEMBER, node_id, summary, detail)


def rejects_puts(statuses: Iterable[StatusResponse], voters: Collection[str]) -> bool:
    """Returns whether the voters that have space are no quorum. See safety rule 5 (disk failures and full disks)."""
    low = sum(status.node_id in voters and status.storage.low_on_space for status in statuses)
    return low > 0 and len(voters) - low < quorum(len(voters))
