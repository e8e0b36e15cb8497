"""Defines the dashboard rows about etcd's API, overload and live queries."""

from tools.monitoring.dashboards.kit import Panel, Query, graph
from tools.monitoring.dashboards.promql import gauge, m, quantile, rate, rise


def etcd_api() -> list[Panel]:
    return [
        graph(
            "etcd API calls by method",
            "Calls of etcd's API per second on all selected members, over gRPC and the JSON gateway. A stream is "
            "counted when it ends. Normal: the rate at which your clients make calls.",
            "reqps",
            Query(rate(m("oarlock_etcd_calls_total"), "method"), "{{method}}"),
        ),
        graph(
            "etcd API calls by status",
            "Calls of etcd's API per second, by gRPC status code. Normal: almost all calls succeed, and clients "
            "cancel their streams. The status Unavailable means that there is no leader, or that it is unknown "
            "whether a write took effect. The status ResourceExhausted means overload or a full disk.",
            "reqps",
            Query(rate(m("oarlock_etcd_calls_total"), "code"), "{{code}}"),
        ),
        graph(
            "etcd API call duration, p99",
            "Time until a call ended, by method. Normal: writes take slightly longer than 'Commit latency', and reads "
            "take a few milliseconds. A stream, or a call that waits for a lock, can last indefinitely.",
            "s",
            Query(quantile(0.99, m("oarlock_etcd_call_seconds_bucket"), "method"), "{{method}}"),
        ),
        graph(
            "gRPC connections and calls",
            "Open HTTP/2 connections, and open calls including watch and keepalive streams. Normal: the numbers "
            "depend on your clients. If they grow for hours, a client is leaking connections or streams.",
            "short",
            Query(gauge("oarlock_grpc_connections"), "{{pod}} connections"),
            Query(gauge("oarlock_grpc_streams"), "{{pod}} calls"),
        ),
        graph(
            "Queued gRPC responses",
            "Memory used by gRPC responses that are waiting for their clients to read them. Normal: below a few MiB. "
            "A high value means that clients read large ranges or many events more slowly than the member sends them.",
            "bytes",
            Query(gauge("oarlock_grpc_queued_bytes"), "{{pod}}"),
        ),
        graph(
            "Rejected gRPC calls and stalled watches",
            "gRPC calls that a member ended because they exceeded a limit or were malformed. The panel also shows the "
            "watches that a member rejected because it already had 100,000, and the watches that are stalled because "
            "their client is not reading. Normal: all series are 0.",
            "none",
            Query(rise(m("oarlock_grpc_calls_rejected_total"), "reason"), "calls: {{reason}}"),
            Query(rise(m("oarlock_watchers_rejected_total")), "{{pod}} watches rejected"),
            Query(gauge("oarlock_watchers_stalled"), "{{pod}} watches stalled"),
        ),
    ]


def overload() -> list[Panel]:
    iteration = quantile(0.99, m("oarlock_event_loop_iteration_seconds_bucket"))
    iterations = rate(m("oarlock_event_loop_iteration_seconds_count"))
    return [
        graph(
            "Event loop delay, p99",
            "The series 'lag' is the delay of a periodic timer. The series 'iteration' is the duration of the event "
            "loop's iterations while long work is waiting, and otherwise 0. Normal: a few milliseconds. Higher "
            "values delay every request, and mean that the member is overloaded or that its CPU is throttled.",
            "s",
            Query(quantile(0.99, m("oarlock_event_loop_lag_seconds_bucket")), "{{pod}} lag"),
            Query(f"{iteration} >= 0 or 0 * {iterations}", "{{pod}} iteration"),
        ),
        graph(
            "Slow requests",
            "Requests that took longer than 500 ms, excluding streams, long polls and waiting locks. Normal: 0, except "
            "for large lists and during elections. `oarlock top --callers` shows the callers and the causes.",
            "none",
            Query(rise(m("oarlock_slow_requests_total")), "{{pod}}"),
        ),
        graph(
            "Request memory",
            "Memory for the requests and responses of clients, and its budget. Normal: far below the budget. As the "
            "memory runs out, the requests of the heaviest caller wait or are rejected. `oarlock top --callers` names "
            "that caller.",
            "bytes",
            Query(gauge("oarlock_request_memory_bytes"), "{{pod}} used"),
            Query(gauge("oarlock_request_memory_limit_bytes"), "{{pod}} budget"),
        ),
        graph(
            "Connection memory",
            "Estimated memory of the open connections, calls and watches, and its limit, which is 0 for a member "
            "without a memory limit. Normal: below the limit. At the limit, the member rejects new connections, calls "
            "and watches.",
            "bytes",
            Query(gauge("oarlock_connection_memory_bytes"), "{{pod}} used"),
            Query(gauge("oarlock_connection_memory_limit_bytes"), "{{pod}} limit"),
        ),
    ]


def live_queries() -> list[Panel]:
    return [
        graph(
            "Open live queries",
            "Open live queries of a custom state machine. A live query sends its client each new result. Queries with "
            "the same name and arguments are evaluated together, and count only once in the series 'distinct'. The "
            "series 'closed' counts the queries that were closed because their client stopped reading. Normal: the "
            "numbers depend on your clients, and none are closed.",
            "short",
            Query(gauge("oarlock_live_queries"), "{{pod}} open"),
            Query(gauge("oarlock_live_queries_distinct"), "{{pod}} distinct"),
            Query(rise(m("oarlock_live_queries_cut_off_total")), "{{pod}} closed"),
        ),
        graph(
            "Live query evaluations",
            "Evaluations of live queries per second, and the results that were sent. Normal: both rise and fall with "
            "the rate of commands. If there are many evaluations but few results, the queries read rows whose changes "
            "do not affect their results.",
            "ops",
            Query(rate(m("oarlock_live_query_evaluations_total")), "{{pod}} evaluations"),
            Query(rate(m("oarlock_live_query_results_total")), "{{pod}} results"),
        ),
        graph(
            "Time spent on live queries",
            "Share of time that each member spends evaluating live queries. Normal: a few percent. If the share is "
            "high, change the queries to read fewer rows, for example by using an index.",
            "percentunit",
            Query(rate(m("oarlock_live_query_seconds_total")), "{{pod}}"),
        ),
    ]
