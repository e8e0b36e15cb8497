"""Defines the dashboard row about the commands and timers of a custom state machine.

A cluster that runs the key-value store does not export these metrics, so the panels in this row are empty for it.
"""

from tools.monitoring.dashboards.kit import Panel, Query, graph
from tools.monitoring.dashboards.promql import gauge, m, rate, rise


def class_versions() -> list[Panel]:
    return [
        graph(
            "Class versions",
            "The version of the state machine class that each member runs, and the version that is active. Normal: "
            "all series are equal, except during a release.",
            "none",
            Query(gauge("oarlock_machine_class_version"), "{{pod}} runs"),
            Query(gauge("oarlock_machine_active_class_version"), "{{pod}} active"),
            span=12,
        ),
        graph(
            "Held and failing activations",
            "The class version whose activation is held, whether the leader's migration fails, and the number of "
            "tables on which the leader may reject writes until the activation. Normal: all series are 0, except "
            "while you try a release.",
            "none",
            Query(gauge("oarlock_machine_held_class_version"), "{{pod}} held version"),
            Query(gauge("oarlock_machine_activation_failing"), "{{pod}} migration fails"),
            Query(gauge("oarlock_machine_restricted_tables"), "{{pod}} restricted tables"),
            span=12,
        ),
    ]


def commands_and_timers() -> list[Panel]:
    executions = rate(m("oarlock_machine_executions_total"), "command")
    return [
        graph(
            "Pending and failed timers",
            "Timers of a custom state machine that have not fired yet, excluding periodic commands. Normal: the "
            "number depends on your state machine, and is the same on all members. No timer should be "
            "failed, because a failed timer waits for an administrator. The limit for both kinds is 1,000,000.",
            "short",
            Query(gauge("oarlock_machine_timers"), "{{pod}} pending"),
            Query(gauge("oarlock_machine_failed_timers"), "{{pod}} failed"),
            Query(gauge("oarlock_machine_failing_periodic_commands"), "{{pod}} failing periodic commands"),
        ),
        graph(
            "Timer delay",
            "How long the oldest pending timer has been overdue. Normal: below one second. The value grows while "
            "there is no leader, or if timers become due faster than the leader can execute them.",
            "s",
            Query(gauge("oarlock_machine_timer_lag_seconds"), "{{pod}}"),
        ),
        graph(
            "Failed timers and slow commands",
            "Timers whose command failed, commands that ran for more than 0.1 seconds, commands and queries "
            "aborted after a timeout, and failed attempts to activate a new version of the state machine. Normal: all "
            "series are 0. Otherwise, see the leader's log.",
            "none",
            Query(rise(m("oarlock_machine_timer_failures_total"), "command"), "{{command}} timer failed"),
            Query(rise(m("oarlock_machine_slow_commands_total"), "command"), "{{command}} slow"),
            Query(rise(m("oarlock_machine_command_timeouts_total"), "command"), "{{command}} timed out"),
            Query(rise(m("oarlock_query_timeouts_total")), "{{pod}} query timed out"),
            Query(rise(m("oarlock_machine_activation_failures_total")), "{{pod}} activation failed"),
        ),
        graph(
            "Command executions",
            "Executions of commands and timers per second on the leader. Normal: the rate at which your clients call "
            "commands and your timers fire. The series 'conflicts' counts commands that were executed on an outdated "
            "state and must be executed again. Conflicts occur around a leader change.",
            "ops",
            Query(executions, "{{command}}"),
            Query(rate(m("oarlock_machine_conflicts_total")), "{{pod}} conflicts"),
        ),
        graph(
            "Mean execution time",
            "Mean time that the leader spends in one execution of each command. Normal: below a millisecond. Commands "
            "run one at a time, so a slow command delays all others.",
            "s",
            Query(f"{rate(m('oarlock_machine_command_seconds_total'), 'command')} / {executions}", "{{command}}"),
        ),
        graph(
            "Waiting commands",
            "Requests that have set wait_seconds and are waiting until their command can succeed. Normal: the number "
            "depends on your clients. For example, each idle worker of a queue has one waiting request. The limit is "
            "10,000 on each member.",
            "short",
            Query(gauge("oarlock_machine_waiting_commands"), "{{pod}}"),
        ),
    ]
