"""Implements `oarlock dev --reload`, which restarts the members after a source file of the class has changed.

* No member is stopped before the new class has been loaded successfully in a separate process.
* Data is discarded only if all of these conditions hold: the data is in a temporary directory, a member has rejected
  the new class, and the user did not increase the class's `version`.
* A restart is reported as successful only after the member's status has shown that the member can serve requests.
"""

import time
from pathlib import Path

from oarlock.cli.dev.formation import form_cluster
from oarlock.cli.dev.inspection import Inspection, Inspector
from oarlock.cli.dev.members import START_SECONDS, STOP_SECONDS, MemberProcess, Members
from oarlock.cli.dev.monitor import DISABLED, Monitor, show_state
from oarlock.cli.dev.probe_messages import LoadedClass
from oarlock.cli.dev.terminal import show
from oarlock.cli.process.source_files import changed_paths, fingerprints
from oarlock.errors import CallError
from oarlock.wire.admin_models import Role, State, StatusResponse

UNRESPONSIVE_STOP_SECONDS = 3.0  # A member that is stuck in the user's code cannot handle SIGTERM.
SETTLED = (State.PARTICIPATING, State.ISOLATED, *DISABLED)


class Reloader:
    """Watches the source files of the user's class, and restarts the members when a file changes.

    `first` is the result of loading the class before the members first started.
    """

    def __init__(self, members: Members, monitor: Monitor, inspector: Inspector, first: Inspection) -> None:
        assert first.loaded is not None, "the members have started"
        self._members, self._monitor, self._inspector = members, monitor, inspector
        self._files = self._previous_fingerprints = first.files
        self._running = first.loaded  # The latest class that all members have been restarted with.
        self._schemas = {first.loaded.version: first.loaded.schema}  # The schemas that the members have accepted.
        self._formed = True

    @property
    def running_class(self) -> LoadedClass:
        return self._running

    def poll(self) -> None:
        """Reloads the class if a source file has changed.

        An editor may save a file in several steps, so the class is reloaded only after two consecutive calls have found
        the files in the same state.
        """
        current = fingerprints(self._files)
        previous, self._previous_fingerprints = self._previous_fingerprints, current
        if current == self._files or current != previous:
            return
        changed = [_display_name(path) for path in current if current[path] != self._files[path]]
        show(f"{changed[0]} has changed" if len(changed) == 1 else f"{changed[0]} and other files have changed")
        inspection = self._inspector.inspect(self._monitor.poll, until_changed=True)
        # A failed import may not have reached all files, so the previous files stay watched.
        self._files = {**current, **inspection.files} if inspection.error else inspection.files
        if changed_paths(inspection.files):
            return  # The result is already out of date, and the next calls load the class again.
        if inspection.output:
            show("the import printed:", inspection.output)
        self._monitor.poll()
        if inspection.error or inspection.loaded is None:
            self._pause_restarts(inspection.error, "Fix the error and save the file.")
        elif not self._formed:
            self._start_new_cluster(inspection.loaded)
        elif not self._members.temporary and (conflict := self._conflict(inspection.loaded)):
            self._pause_restarts(conflict, *self._advice(inspection.loaded))
        else:
            self._restart_members(inspection.loaded)

    @property
    def _active_version(self) -> int:
        """The version of the state machine class that is active in the cluster, or is about to become active."""
        return max(self._monitor.active_version, 0 if self._monitor.migration_failed else self._running.version)

    def _conflict(self, new: LoadedClass) -> str:
        """Returns the reason why the members would certainly reject the class, or an empty string."""
        active = self._active_version
        if new.version < active:
            return f"{new.name} has version {new.version}, but the data already has version {active}"
        old = self._schemas.get(active)
        if new.version > active or old is None or old == new.schema:
            return ""
        names = sorted(name for name in {*old, *new.schema} if old.get(name) != new.schema.get(name))
        return f"the schema of {new.name} has changed ({', '.join(names)}), but its version is still {active}"

    def _advice(self, new: LoadedClass) -> list[str]:
        """Returns the lines that tell the user what to do if the new class is incompatible with the stored data."""
        active = self._active_version
        step = f"set `version = {active + 1}` in" if new.version <= active else "correct"
        return [
            f"To keep the data, {step} the class {new.name} or undo the change, and save the file.",
            f"To start with an empty state, {self._members.empty_start_advice}.",
        ]

    def _pause_restarts(self, problem: str, *advice: str) -> None:
        """Reports why the reload failed, and pauses automatic member restarts until a source file changes."""
        self._members.restarts_paused = True
        show(f"not reloaded: {problem}", [*self._unchanged_members(), *advice])

    def _unchanged_members(self) -> list[str]:
        names = [
            p.name
            for p in self._members.processes
            if p.running and p.last_status and p.last_status.state not in DISABLED
        ]
        return [f"The previous code keeps running on {', '.join(names)}."] if names else []

    def _restart_members(self, new: LoadedClass) -> None:
        """Restarts the members one at a time to keep the quorum. Gives up as soon as a member rejects the class."""
        self._members.restarts_paused = False
        for process in sorted(self._members.processes, key=_restart_order):
            status = self._restart(process)
            if changed_paths(self._files):
                return  # The member may have loaded a later change, so its status proves nothing about `new`.
            if status is None:
                problem = "did not start in time" if process.running else "exited during startup"
                show(f"{process.name} {problem}: {process.last_log_line()}", ["Save the source file to try again."])
                return
            process.last_status = status
            if status.state is State.OUTDATED:
                self._handle_rejection(new, process, status)
                return
            if status.state in DISABLED:
                show_state(process, status)
            else:
                show(f"{process.name} restarted with the new code")
        self._handle_acceptance(new)

    def _restart(self, process: MemberProcess) -> StatusResponse | None:
        """Restarts one member, and waits until it is Participating, Isolated or disabled. Returns its status.

        Returns None if the member fails to start, or if a source file changes during the wait.
        """
        responds = self._members.status(process) is not None
        self._members.stop([process], STOP_SECONDS if responds else UNRESPONSIVE_STOP_SECONDS)
        self._members.start(process)
        deadline = time.monotonic() + START_SECONDS
        while process.running and time.monotonic() < deadline and not changed_paths(self._files):
            status = self._members.status(process)
            if status is not None and status.state in SETTLED:
                return status
            time.sleep(0.1)
        return None

    def _handle_rejection(self, new: LoadedClass, process: MemberProcess, status: StatusResponse) -> None:
        active = self._active_version
        if self._members.temporary and new.version <= active:
            show(
                f"discarding the data and starting a new cluster, because {self._conflict(new) or status.reason}",
                [f"Setting `version = {active + 1}` in the class {new.name} would have kept the data."],
            )
            self._start_new_cluster(new)
        else:  # A user who has raised the version wants to keep the data, even if it is temporary.
            problem = f"{process.name} is {status.state} and serves no requests: {status.reason}"
            self._pause_restarts(problem, *self._advice(new))

    def _start_new_cluster(self, new: LoadedClass) -> None:
        self._members.discard_data()
        self._members.restarts_paused = False
        self._monitor.cluster_replaced()
        self._schemas.clear()
        try:
            form_cluster(self._members)
        except CallError:
            if not changed_paths(self._files):
                raise
        # If a file has changed in the meantime, the members may have failed or loaded different classes.
        self._formed = not changed_paths(self._files)
        if self._formed:
            self._handle_acceptance(new)
            show("the new cluster runs the new code on the same ports, with an empty state")
        else:
            self._members.restarts_paused = True
            self._members.discard_data()

    def _handle_acceptance(self, new: LoadedClass) -> None:
        self._running, self._schemas[new.version] = new, new.schema
        self._monitor.code_changed()


def _restart_order(process: MemberProcess) -> tuple[bool, bool]:
    """Returns a sort key for restarting the members in an order that keeps the cluster available.

    Members that serve no requests come first, and the leader comes last.
    """
    status = process.last_status
    return (False, False) if status is None else (status.state not in DISABLED, status.role is Role.LEADER)


def _display_name(path: str) -> str:
    file = Path(path)
    return str(file.relative_to(Path.cwd())) if file.is_relative_to(Path.cwd()) else path
