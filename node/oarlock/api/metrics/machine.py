"""Declares the metrics of a custom state machine.

* Label values are names from the state machine's class, so clients cannot create new time series.
* The thread that executes commands may be running during a scrape. This module therefore reads only counters and the
  applied state, and never accesses that thread's `TypedExecutor`.
"""

from collections.abc import Sequence
from contextlib import suppress

from oarlock.api.metrics.scrape import NO_SERIES
from oarlock.base.metric_declarations import Metric
from oarlock.runtime.driver import Driver
from oarlock.runtime.errors import DamagedState
from oarlock.runtime.status import NodeStatus
from oarlock.typed import TypedMachine
from oarlock.typed.rows.source import end_of_table
from oarlock.typed.rows.stored import StoredRows
from oarlock.typed.timers import TIMERS, due_ms_of
from oarlock.wire.admin_models import Role


class MachineScrape:
    """The sources of one scrape. The metrics of the applied state have no series while that state is unavailable."""

    def __init__(self, machine: TypedMachine, driver: Driver | None, status: NodeStatus) -> None:
        self.machine, self.driver, self.status = machine, driver, status
        self.is_leader = status.role == Role.LEADER
        self.timings = machine.runtime.times.copy()
        self.timers: object = NO_SERIES
        self.failed_timers: object = NO_SERIES
        self.timer_lag_seconds: object = NO_SERIES
        self.index_entries = NO_SERIES
        if driver is None or driver.execution is None or driver.halted:
            return
        with suppress(DamagedState), driver.environment.reader() as trees:
            rows = StoredRows(trees)
            self.timers = rows.length(TIMERS)
            self.failed_timers = driver.environment.failed_timers
            oldest = rows.first(TIMERS, end_of_table(TIMERS))
            lag_ms = 0 if oldest is None else max(0, driver.execution.now_ms() - due_ms_of(oldest))
            self.timer_lag_seconds = lag_ms / 1000
            self.index_entries = {name: rows.length(index.prefix) for name, index in machine.cls._indexes.items()}


MACHINE_METRICS: Sequence[Metric[MachineScrape]] = (
    Metric(
        "oarlock_machine_commands_total",
        "counter",
        "Number of commands and timers that the member has applied, by command name.",
        unit="commands",
        labels=("command",),
        read=lambda scrape: {command: timings.count for command, timings in scrape.timings.items()},
    ),
    Metric(
        "oarlock_machine_executions_total",
        "counter",
        "Number of times that the member has executed a command or a timer, by command name. Only the leader executes "
        "commands, and it may execute a command more than once before one execution takes effect.",
        unit="executions",
        labels=("command",),
        read=lambda scrape: {command: timings.executions for command, timings in scrape.timings.items()},
    ),
    Metric(
        "oarlock_machine_command_seconds_total",
        "counter",
        "Total time that the member has spent executing commands, by command name.",
        labels=("command",),
        read=lambda scrape: {command: timings.seconds for command, timings in scrape.timings.items()},
    ),
    Metric(
        "oarlock_machine_slow_commands_total",
        "counter",
        "Number of executions on the member that took more than 0.1 seconds, by command name.",
        unit="executions",
        labels=("command",),
        read=lambda scrape: {command: timings.slow for command, timings in scrape.timings.items()},
    ),
    Metric(
        "oarlock_machine_command_timeouts_total",
        "counter",
        "Number of executions that the member gave up with the log event `command_timeout`, by command name. Retries "
        "that were rejected without an execution do not count.",
        unit="executions",
        labels=("command",),
        read=lambda scrape: {command: timings.timeouts for command, timings in scrape.timings.items()},
    ),
    Metric(
        "oarlock_machine_conflicts_total",
        "counter",
        "Number of commands that the member appended as leader, and that had no effect because their execution was "
        "based on an outdated state. These commands are executed again.",
        unit="commands",
        read=lambda scrape: scrape.driver.replica.writes.conflicts if scrape.driver else 0,
    ),
    Metric(
        "oarlock_machine_waiting_commands",
        "gauge",
        "Number of requests with `wait_seconds` that are waiting on the member. The limit is 10,000.",
        unit="commands",
        read=lambda scrape: len(scrape.driver.execution.tickets) if scrape.driver and scrape.driver.execution else 0,
    ),
    Metric(
        "oarlock_machine_timers",
        "gauge",
        "Number of pending timers, excluding periodic commands. The limit is 1,000,000.",
        unit="timers",
        read=lambda scrape: scrape.timers,
    ),
    Metric(
        "oarlock_machine_failed_timers",
        "gauge",
        "Number of failed timers, which are kept until an administrator retries or discards them.",
        unit="timers",
        read=lambda scrape: scrape.failed_timers,
    ),
    Metric(
        "oarlock_machine_timer_lag_seconds",
        "gauge",
        "Time for which the oldest pending timer has been due, or 0 if no timer is due.",
        read=lambda scrape: scrape.timer_lag_seconds,
    ),
    Metric(
        "oarlock_machine_timer_failures_total",
        "counter",
        "Number of executions of timers and periodic commands that failed on the member, by command name.",
        unit="executions",
        labels=("command",),
        read=lambda scrape: {command: timings.timer_failures for command, timings in scrape.timings.items()},
    ),
    Metric(
        "oarlock_machine_index_entries",
        "gauge",
        "Number of entries in an index, by index name.",
        unit="entries",
        labels=("index",),
        read=lambda scrape: scrape.index_entries,
    ),
    Metric(
        "oarlock_machine_class_version",
        "gauge",
        "Version of the class that the member runs.",
        unit="version",
        read=lambda scrape: scrape.status.member_class_version,
    ),
    Metric(
        "oarlock_machine_active_class_version",
        "gauge",
        "Active version of the class, or 0 if the member does not know one yet.",
        unit="version",
        read=lambda scrape: scrape.status.class_version,
    ),
    Metric(
        "oarlock_machine_held_class_version",
        "gauge",
        "Version of the member's class if `--hold-class-version` holds back its activation, and otherwise 0.",
        unit="version",
        read=lambda scrape: scrape.status.held_class_version,
    ),
    Metric(
        "oarlock_machine_failing_periodic_commands",
        "gauge",
        "Number of periodic commands whose latest run failed on the member.",
        unit="commands",
        read=lambda scrape: len(scrape.status.failing_periodic_commands),
    ),
    Metric(
        "oarlock_machine_restricted_tables",
        "gauge",
        "Number of tables on which the leader may reject writes, because its class changes or removes an index of the "
        "active version. Other members report 0.",
        unit="tables",
        read=lambda scrape: len(scrape.status.restricted_tables) if scrape.is_leader else 0,
    ),
    Metric(
        "oarlock_machine_activation_failing",
        "gauge",
        "1 if the member is the leader and its last attempt to activate its class version failed, and otherwise 0.",
        unit="0 or 1",
        read=lambda scrape: int(scrape.is_leader and bool(scrape.status.class_version_failure)),
    ),
    Metric(
        "oarlock_machine_activation_failures_total",
        "counter",
        "Number of times that the member failed to activate a new version of the class, for example because `migrate` "
        "raised an exception.",
        unit="attempts",
        read=lambda scrape: scrape.machine.runtime.activation_failures,
    ),
)
