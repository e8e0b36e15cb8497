"""Collects the metrics of a custom state machine.

* Label values are names from the state machine's class, so clients cannot create new time series.
* The thread that executes commands may be running during a scrape. This module therefore reads only counters and the
  applied state, and never accesses that thread's `TypedExecutor`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from oarlock.runtime.driver import Driver
from oarlock.typed import TypedMachine
from oarlock.typed.rows.source import end_of_table
from oarlock.typed.rows.stored import StoredRows
from oarlock.typed.runtime_state import CommandTimings
from oarlock.typed.timers import TIMERS, due_ms_of

_BY_COMMAND: tuple[tuple[str, str, Callable[[CommandTimings], float]], ...] = (
    ("oarlock_machine_commands", "Commands applied", lambda times: times.count),
    ("oarlock_machine_executions", "Commands that this member has executed", lambda times: times.executions),
    ("oarlock_machine_command_seconds", "Total time spent executing commands", lambda times: times.seconds),
    ("oarlock_machine_slow_commands", "Command executions that took over 0.1 s", lambda times: times.slow),
    (
        "oarlock_machine_command_timeouts",
        "Command executions that exceeded the time limit",
        lambda times: times.timeouts,
    ),
    (
        "oarlock_machine_timer_failures",
        "Timer commands that raised an exception",
        lambda times: times.timer_failures,
    ),
)


def machine_metrics(machine: TypedMachine, driver: Driver | None) -> Iterator[Metric]:
    by_command = sorted(machine.times.copy().items())
    for name, text, value_of in _BY_COMMAND:
        family = CounterMetricFamily(name, text, labels=["command"])
        for command, times in by_command:
            family.add_metric([command], value_of(times))
        yield family
    text = "Failed attempts to activate a new version of the state machine class"
    yield CounterMetricFamily("oarlock_machine_activation_failures", text, value=machine.activation_failures)
    text = "Command executions that had no effect because this member, as the leader, ran them on an outdated state"
    conflicts = driver.replica.writes.conflicts if driver is not None else 0
    yield CounterMetricFamily("oarlock_machine_conflicts", text, value=conflicts)
    waiting = len(driver.execution.tickets) if driver is not None and driver.execution is not None else 0
    yield GaugeMetricFamily(
        "oarlock_machine_waiting_commands",
        "Requests on this member that are waiting because their command raised NotYet",
        value=waiting,
    )
    yield from _state(machine, driver)


def _state(machine: TypedMachine, driver: Driver | None) -> Iterator[Metric]:
    """Yields the metrics of the applied state. They have no samples while the state is unavailable."""
    timers = GaugeMetricFamily("oarlock_machine_timers", "Pending timers")
    lag = GaugeMetricFamily("oarlock_machine_timer_lag_seconds", "How long the oldest pending timer has been overdue")
    entries = GaugeMetricFamily("oarlock_machine_index_entries", "Entries in an index", labels=["index"])
    if driver is not None and driver.execution is not None and not driver.halted:
        with driver.environment.reader() as trees:
            rows = StoredRows(trees)
            timers.add_metric([], rows.length(TIMERS))
            oldest = rows.first(TIMERS, end_of_table(TIMERS))
            lag.add_metric([], 0 if oldest is None else max(0, driver.execution.now_ms() - due_ms_of(oldest)) / 1000)
            for name, index in sorted(machine.cls._indexes.items()):
                entries.add_metric([name], rows.length(index.prefix))
    yield from (timers, lag, entries)
