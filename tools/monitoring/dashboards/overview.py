"""Defines the first screen of the dashboard, for the person on call.

* The panels describe the whole cluster, whichever members are selected.
* Counts are differences of samples. They never use `increase`, which extrapolates.
* A cluster without any recent sample has no quorum, no leader and no ready member.
"""

from tools.monitoring.dashboards.kit import Panel, Query, graph, number, timeline
from tools.monitoring.dashboards.promql import CLUSTER, STEP, aggregate, by_pod, o
from tools.monitoring.elections import elections

READY = {1: ("ready", "green"), 0: ("not ready", "red")}
LEADS = {1: ("leader", "blue"), 0: ("not leader", "transparent")}
QUORUM = {1: ("quorum", "green"), 0: ("no quorum", "red")}
MAX_AGE_SECONDS = 120


def _current(metric: str, matcher: str = "") -> str:
    """Selects recent samples. Prometheus repeats a sample for five minutes if it missed the end of the series."""
    series = f"{metric}{{{CLUSTER}{matcher}}}"
    return f"({series} and timestamp({series}) > time() - {MAX_AGE_SECONDS})"


def _client_errors(window: str, seconds: str) -> str:
    """Counts the errors in `window`. Each process has its own series, which starts at zero and never resets."""
    errors, process = f"oarlock_client_errors_total{{{CLUSTER}}}", ("pod", "api", "started")
    last = aggregate("max", f"last_over_time({errors}[{window}])", *process)
    before = aggregate("max", f"last_over_time({errors}[1h] offset {window})", *process)
    # If a process was running long before its first scrape, the errors in that scrape have an unknown age.
    old = f"last_over_time(process_start_time_seconds{{{CLUSTER}}}[{window}]) < time() - {seconds} - {MAX_AGE_SECONDS}"
    first = aggregate("min", f"min_over_time({errors}[{window}]) and on (pod, instance) {old}", *process)
    return f"sum by (api) ({last} - ({before} or {first}) or {last})"


def overview() -> list[Panel]:
    ready, term = _current("oarlock_member_ready"), _current("oarlock_raft_term")
    tolerance = _current("oarlock_raft_failure_tolerance")
    leader = f"topk(1, {term} and {tolerance} >= 0)"  # A deposed leader can report itself until its next scrape.
    followers = (
        f"{_current('oarlock_raft_leader_contact_age_seconds')} < 2 "
        f"and oarlock_raft_leader_changes_total{{{CLUSTER}}} > 0"
    )
    operator = f"topk(1, {o('oarlock_operator_cluster_seen_timestamp_seconds')})"
    desired = f"max({o('oarlock_operator_cluster_desired_members')} and {operator})"
    return [
        number(
            "Quorum",
            "Whether a leader is in contact with a majority of the voters. Normal: quorum. Without a quorum, the "
            "cluster serves no writes; follow the runbook for OarlockNoLeader. The panel also shows 'no quorum' if the "
            "cluster is hibernated, or if Prometheus cannot scrape any member.",
            "none",
            # If the leader is not scraped, its heartbeats are the evidence, because it steps down without a quorum.
            Query(f"max({tolerance}) >= bool 0 or group({followers}) or vector(0)", "quorum"),
            above=((0, "red"), (1, "green")),
            words=QUORUM,
            span=4,
        ),
        number(
            "Leader",
            "The current leader. Normal: a Pod name. If there is none, check 'Member readiness'. If there is none "
            "although the cluster has a quorum, Prometheus has not scraped the leader since its election.",
            "none",
            Query(f'{by_pod(leader)} > bool 0 or on () label_replace(vector(0), "pod", "none", "", "")', "{{pod}}"),
            above=((0, "red"), (1, "green")),
            names=True,
            span=4,
        ),
        number(
            "Term",
            "Highest Raft term among the running members. Normal: it increases by one with each election. If it "
            "increases continuously, elections are failing; open the Elections row.",
            "none",
            Query(f"max({term})", "term"),
            span=2,
        ),
        number(
            "Elections",
            "Elections in the selected time range, including leadership transfers and split votes. Normal: 0, except "
            "during rolling updates and Node drains. More than a few per hour indicate slow disks ('Log write "
            "latency'), CPU starvation ('CPU usage') or packet loss ('Peer stream failures').",
            "none",
            Query(elections(aggregate, f"{{{CLUSTER}}}", "${__range_s}s", "1d"), "elections"),
            above=((3, "orange"), (10, "red")),
        ),
        number(
            "Members",
            "Ready members, and the number that spec.replicas requests. Without the operator's metrics, the expected "
            "number is the number of voters. Normal: both are equal. If fewer are ready, find the member in 'Member "
            "readiness', then run `kubectl get raft` and `kubectl describe pod`.",
            "none",
            Query(f"sum({by_pod(ready)}) or vector(0)", "ready"),
            Query(f"{desired} or max(oarlock_raft_voters{{{CLUSTER}}} and {leader})", "expected"),
            span=4,
        ),
        number(
            "Failure tolerance",
            "Number of additional voters that can fail before the quorum is lost. Only a leader reports it. Normal: 1 "
            "with three voters and 2 with five. If it is 0 with three or more voters, bring the unresponsive member "
            "back before you change anything else.",
            "none",
            Query(f"max({tolerance} and {leader})", "tolerance"),
            above=((0, "orange"), (1, "green")),
        ),
        number(
            "Client errors",
            "HTTP and gRPC requests in the selected time range that failed because of a missing leader, a timeout, "
            "overload, a full disk or an internal error. Normal: 0. The rows 'HTTP' and 'etcd API' show all status "
            "codes. Requests that reach no member cannot be counted, so the number is unknown while all members are "
            "down.",
            "none",
            Query(f"{_client_errors('${__range_s}s', '$__range_s')} and on () {ready}", "{{api}}"),
            above=((1, "red"),),
            span=4,
        ),
        timeline(
            "Leader history",
            "Which member was the leader at each scrape. Normal: one bar at a time, and few changes. A gap is a period "
            "without a leader. If the leader changes often, see the description of 'Elections'.",
            Query(by_pod(_current("oarlock_raft_role", ',role="leader"')), "{{pod}}"),
            LEADS,
            span=6,
        ),
        timeline(
            "Member readiness",
            "Whether each member can be scraped and is ready. A gap means that its Pod was not running. A voter that "
            "has lost contact with the leader stays ready, so that it can serve stale reads. Normal: all members are "
            "ready. Otherwise, check the member's log with `kubectl logs` and its state in 'Members by state'.",
            Query(f"{by_pod(ready)} or {by_pod(_current('up') + ' == 0')}", "{{pod}}"),
            READY,
            span=6,
        ),
        graph(
            "Commit lag",
            "Entries in each member's log that are not committed yet. Normal: close to 0, or a few hundred under load. "
            "If the value rises on the leader, no quorum is acknowledging its entries; the panel 'Replication lag by "
            "peer' shows which peers are behind.",
            "short",
            Query(by_pod(_current("oarlock_raft_commit_lag_entries")), "{{pod}}"),
            span=6,
        ),
        graph(
            "Client error history",
            "When the requests in 'Client errors' failed. Each point counts the errors since the previous point. "
            "Normal: 0. Errors that coincide with a gap in 'Leader history' were caused by the missing leader.",
            "none",
            Query(_client_errors(STEP, "$__interval_ms / 1000"), "{{api}}"),
            span=6,
        ),
    ]
