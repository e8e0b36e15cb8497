"""A real Prometheus computes the true figures from synthetic histories.

All histories are in one database, and every cluster is named "db". A query that ignores the namespace therefore fails.
"""

import dataclasses
import shutil
from collections.abc import Iterator
from typing import Any

import pytest
from tests.charts.histories import BEGIN, END, START, Member, Process, operator, write_database
from tests.e2e.prometheus import Prometheus, serving
from tests.support import grafana

pytestmark = pytest.mark.skipif(not shutil.which("promtool"), reason="needs Prometheus (Debian: prometheus)")
PODS = ("db-0", "db-1", "db-2")
FIVE = (*PODS, "db-3", "db-4")
RANGE = (START + 60 * BEGIN, START + 60 * END)


def three(**fields: Any) -> list[Member]:
    return [Member(pod, **{"leads": int(pod == "db-0"), **fields}) for pod in PODS]


def errors(http: int, grpc: int) -> grafana.Screen:
    return {panel: {"HTTP": http, "gRPC": grpc} for panel in ("Client errors", "Client error history")}


def terms(term: int, elections: int) -> grafana.Screen:
    return {"Term": {"term": term}, "Elections": {"elections": elections}}


def running(*pods: str, leader: str = "db-0", expected: int | None = 3) -> grafana.Screen:
    return {
        "Members": {"ready": len(pods)} | ({"expected": expected} if expected else {}),
        "Leader": {leader: int(leader in pods)},
        "Leader history": {pod: int(pod == leader) for pod in pods},
        "Member readiness": dict.fromkeys(pods, 1),
        "Commit lag": dict.fromkeys(pods, 0),
    }


HEALTHY = {"Quorum": {"quorum": 1}, "Failure tolerance": {"tolerance": 1}} | running(*PODS) | terms(5, 0) | errors(0, 0)
NO_QUORUM: grafana.Screen = {"Quorum": {"quorum": 0}, "Failure tolerance": {}}
DOWN = NO_QUORUM | running(leader="none") | {"Term": {}, "Client errors": {}}
TEN_ELECTIONS = {0: 3, 5: 5} | {12 + 2 * n: 6 + n for n in range(10)}

# Each case has a history, and the panels that differ from those of a healthy cluster.
CASES: dict[str, tuple[list[Any], grafana.Screen]] = {
    "similar-name": ([*three(), Member("db-1-0", leads=1, term={0: 7, 20: 90}, grpc_errors={0: 0, 20: 9})], {}),
    "pods-replaced": (
        [m for a, b in ((0, 15), (15, 22), (22, 39), (39, END)) for m in three(since=a, until=b, term=TEN_ELECTIONS)],
        terms(15, 10),
    ),
    "elections-between-two-scrapes": (three(term={0: 5, 20: 9}), terms(9, 4)),
    "elections-at-the-start-of-the-range": (three(term={0: 2, BEGIN - 1: 5, BEGIN: 6}), terms(6, 1)),
    "lagging-member": ([*three()[:2], Member("db-2", term={0: 2, 20: 5})], {}),
    "down-at-the-start-of-the-range": ([*three(until=2), *three(since=20, term=6)], terms(6, 1)),
    "re-created": (
        [*three(until=20, term={0: 50, 15: 52}), *three(since=21, cluster_id="b", term={0: 2, 30: 3})],
        terms(3, 3),
    ),
    "restored-at-a-higher-term": (
        [*three(until=20), *three(since=21, cluster_id="b", term={0: 0, 22: 70, 30: 71}, has_leader={22: 1})],
        terms(71, 1),
    ),
    "containers-restarted": (
        [
            *three()[:2],
            Member("db-2", until=20, address="same", http_errors={0: 100, 15: 103}, grpc_errors={0: 0, 15: 2}),
            Member("db-2", since=20, address="same", http_errors=1, grpc_errors=7),
        ],
        errors(4, 9),
    ),
    "errors-before-the-first-scrape": (
        [*three(until=20), *three(since=21, grpc_errors={0: 5, 30: 6})],
        errors(0, 18),
    ),
    "monitoring-installed-late": (
        three(since=20, http_errors={0: 500, 30: 501}, extra={"process_start_time_seconds": START - 86400}),
        errors(3, 0),
    ),
    "scraped-twice": (
        [*three(http_errors={0: 0, 20: 1}), *three(http_errors={0: 0, 20: 1}, address="second")],
        errors(3, 0),
    ),
    "scaled-up-by-the-second-operator": (
        [
            *three(voters=5),
            *(Member(pod, since=20, term={0: 0, 22: 5}, has_leader={22: 1}) for pod in FIVE[3:]),
            operator("operator-a", 7, active_until=15),
            operator("operator-b", 5, since=15),
        ],
        running(*FIVE, expected=5) | {"Failure tolerance": {"tolerance": 2}},
    ),
    "one-member-down": (
        [
            Member("db-0", leads=1, extra={"oarlock_raft_failure_tolerance": 0, "oarlock_raft_commit_lag_entries": 8}),
            Member("db-1"),
            Process("db-2", extra={"up": 0}),
        ],
        running("db-0", "db-1")
        | {"Member readiness": {"db-0": 1, "db-1": 1, "db-2": 0}, "Commit lag": {"db-0": 8, "db-1": 0}}
        | {"Failure tolerance": {"tolerance": 0}},
    ),
    "deposed-leader": (
        [Member("db-0", leads=1), Member("db-1", leads={39: 1}, term={0: 5, 39: 6}), Member("db-2")],
        terms(6, 1) | {"Leader": {"db-1": 1}, "Leader history": {"db-0": 1, "db-1": 1, "db-2": 0}},
    ),
    "leader-not-scraped": (
        three()[1:],
        running("db-1", "db-2", leader="none", expected=None) | {"Failure tolerance": {}},
    ),
    "quorum-lost": (
        [*three(leads=0, has_leader={0: 1, 30: 0}), operator("operator", 3)],
        NO_QUORUM | running(*PODS, leader="none"),
    ),
    "only-one-member-has-just-started": (
        [
            *three(until=30),
            Member("db-1", since=39, extra={"oarlock_raft_leader_changes_total": 0}),
            operator("operator", 3),
        ],
        NO_QUORUM | running("db-1", leader="none"),
    ),
    "all-down": ([*three(until=38), operator("operator", 3)], DOWN),
    "all-down-with-the-operator": (three(until=38), DOWN | {"Members": {"ready": 0}}),
    "all-down-for-the-whole-range": ([operator("operator", 3)], DOWN | {"Elections": {}, "Client error history": {}}),
    "released-members": (
        three(released=True, term=TEN_ELECTIONS),
        terms(15, 10) | {"Client errors": {}, "Client error history": {}},
    ),
    "upgraded": (
        [*three(until=20, released=True, term=TEN_ELECTIONS), *three(since=20, term=TEN_ELECTIONS)],
        terms(15, 10),
    ),
}

CPU = "process_cpu_seconds_total"
SNAPSHOTS = "oarlock_snapshot_count_total"
EVENTS = [
    Member("db-0", until=20, address="same", extra={SNAPSHOTS: {0: 1, 15: 2}}),
    Member("db-0", since=20, until=30, address="same", extra={SNAPSHOTS: 3}),
    Member("db-0", since=30, extra={SNAPSHOTS: {0: 2, 35: 3}}),
]
PER_MEMBER = [query for query in grafana.queries() if "{{pod}}" in query.legend or "{{peer}}" in query.legend]


def with_every_metric(since: int, until: int) -> Member:
    labels = f'peer="db-0-{since:06x}",le="+Inf",direction="sent",reason="a",code="a",kind="a",cause="a"'
    member = Member("db-0", since, until, leads=1)
    names = set().union(*(query.metrics for query in PER_MEMBER)) - member.scrape(since).keys()
    removed = {"oarlock_raft_peer_match_lag_entries{" + labels.replace("db-0-", "db-0-f") + "}": 1}  # A former node ID.
    return dataclasses.replace(member, extra={f"{name}{{{labels}}}": 1 for name in names} | removed)


def scraped_once_per_minute() -> Process:
    return Process("db-0", extra={CPU: {minute: 60 * minute for minute in range(END)}}, scrape_seconds=60)


@pytest.fixture(scope="module")
def prometheus(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Prometheus]:
    directory = tmp_path_factory.mktemp("prometheus")
    others = {"events": EVENTS, "every-metric": [with_every_metric(0, 20), with_every_metric(20, END)]}
    others["slow-scrapes"] = [scraped_once_per_minute()]
    write_database(directory, {name: history for name, (history, _) in CASES.items()} | others)
    with serving(directory, {}) as started:
        yield started


def series(prometheus: Prometheus, query: grafana.Query, namespace: str) -> dict[str, dict[int, float]]:
    return grafana.series(prometheus, query, {"namespace": namespace, "cluster": "db", "pod": "db-0"}, *RANGE, 60)


@pytest.mark.parametrize("case", CASES)
def test_first_screen_shows_the_true_figures(prometheus: Prometheus, case: str) -> None:
    variables = grafana.chosen(prometheus, case, "db", at=RANGE[1])
    assert grafana.read_first_screen(prometheus, variables, *RANGE, 60) == HEALTHY | CASES[case][1]


def test_every_panel_has_one_series_for_a_replaced_member(prometheus: Prometheus) -> None:
    assert [query for query in PER_MEMBER if len(series(prometheus, query, "every-metric")) != 1] == []


def test_a_query_that_keeps_the_instance_label_is_detected(prometheus: Prometheus) -> None:
    query = grafana.Query("Term", 'oarlock_raft_term{namespace="$namespace"}', "{{pod}}", instant=False)
    with pytest.raises(AssertionError, match="several series for db-0"):
        series(prometheus, query, "every-metric")


def test_rare_events_are_counted_once_across_restarts_and_replacements(prometheus: Prometheus) -> None:
    (query,) = (query for query in PER_MEMBER if SNAPSHOTS in query.metrics)
    points = series(prometheus, query, "events")["db-0 taken"]
    assert {(time - START) // 60: count for time, count in points.items() if count} == {16: 1, 21: 3, 31: 2, 36: 1}


def test_rates_have_no_gaps_with_one_scrape_per_minute(prometheus: Prometheus) -> None:
    windows = {query.rate_interval(15) for query in grafana.queries() if "$__rate_interval" in query.expression}
    assert windows
    for window in windows:
        rows = prometheus.over(f'rate({CPU}{{namespace="slow-scrapes"}}[{window}])', *RANGE, 15)
        assert [float(value) for row in rows for _, value in row["values"]] == [1] * (4 * (END - BEGIN) + 1), window
