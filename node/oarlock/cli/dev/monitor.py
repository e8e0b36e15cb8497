"""Shows what happens in a development cluster: elections, state changes, version changes and logged failures."""

import time

from oarlock.cli.dev.log_reports import LogTail, RecentReports, report_of
from oarlock.cli.dev.members import MemberProcess, Members
from oarlock.cli.dev.terminal import show
from oarlock.wire.admin_models import State, StatusResponse

DISABLED = (State.OUTDATED, State.CORRUPT, State.REMOVED, State.STALE, State.FROZEN, State.COPIED)
REPORTS_PER_POLL = 5


def show_state(process: MemberProcess, status: StatusResponse) -> None:
    """Shows the member's state. If the member serves no requests in that state, also shows the reason."""
    reason = f" and serves no requests: {status.reason}" if status.state in DISABLED else ""
    show(f"{process.name} is {status.state}{reason}")


class Monitor:
    """Follows the status and the log of each member.

    Create the monitor before the members start, because it ignores everything that is already in their logs.
    """

    def __init__(self, members: Members) -> None:
        self.active_version = 0  # The highest class version that a member has reported as active.
        self.migration_failed = False  # True if a migration has failed since the code last changed.
        self._members = members
        self._logs = {p.name: LogTail(p.log_file) for p in members.processes}
        self._recent = RecentReports()
        self._leader: tuple[str | None, int] = (None, -1)

    def poll(self) -> None:
        """Restarts members that have exited, and shows the changes since the previous call."""
        statuses = []
        for process in self._members.processes:
            self._members.keep_running(process)
            if (status := self._members.status(process)) is None:
                continue
            before, process.last_status = process.last_status, status
            noteworthy = status.state in DISABLED if before is None else status.state is not before.state
            if noteworthy:
                show_state(process, status)
            if status.state not in DISABLED:  # A disabled member does not know the term or the leader.
                statuses.append(status)
        if statuses:
            self._show_leader(max(statuses, key=lambda status: (status.term, bool(status.leader))))
            self._show_version(max(status.class_version for status in statuses))
        self._show_failures()

    def code_changed(self) -> None:
        """Resets the record of reported failures after a source change, so that they are shown again if they recur."""
        self.migration_failed, self._recent = False, RecentReports()

    def cluster_replaced(self) -> None:
        """Forgets everything about the previous cluster."""
        self.active_version, self._leader = 0, (None, -1)
        self.code_changed()

    def _show_leader(self, status: StatusResponse) -> None:
        if (status.leader, status.term) == self._leader or not (status.leader or self._leader[0]):
            return
        self._leader = status.leader, status.term
        if not status.leader:
            show(f"term {status.term}: no leader, election in progress")
            return
        name = status.leader.rpartition("-")[0]
        # The PID is shown so that the user can kill the leader to see an election.
        pid = "".join(f" (pid {p.child.pid})" for p in self._members.processes if p.name == name and p.child)
        show(f"term {status.term}: {name}{pid} leads the cluster")

    def _show_version(self, version: int) -> None:
        if version > self.active_version:
            if self.active_version:
                show(f"version {version} of the class is active")
            self.active_version = version

    def _show_failures(self) -> None:
        shown = omitted = 0
        for member, log in self._logs.items():
            for report in filter(None, map(report_of, log.read())):
                is_migration = report.event == "migration_failed"
                self.migration_failed |= is_migration
                if self._recent.is_duplicate(report, member, time.monotonic()):
                    continue
                if shown >= REPORTS_PER_POLL and not is_migration:
                    omitted += 1
                    continue
                shown += 1
                fields = f" ({report.fields})" if report.fields else ""
                show(f"{member}: {report.headline}{fields}", self._recent.details(report))
        if omitted:
            show(f"further failures: {omitted}; see the logs in {self._members.home}")
