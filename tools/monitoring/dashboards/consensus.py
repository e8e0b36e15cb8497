"""Defines the dashboard rows about Raft: the summary, members, elections and replication."""

from tools.monitoring.dashboards.kit import Panel, Query, graph, number
from tools.monitoring.dashboards.promql import EVERY, by_peer, by_pod, gauge, m, quantile, rate, rise


def summary() -> list[Panel]:
    return [
        number(
            "Writes",
            "Commands committed per second. Normal: the rate at which your clients write. If it is zero while clients "
            "are writing, the cluster cannot commit; check the panels 'Members' and 'Commit lag'.",
            "wps",
            Query(f"sum(rate({m('oarlock_raft_commit_latency_seconds_count')}[{EVERY}]))", "committed"),
            span=4,
        ),
        number(
            "Commit latency, p99",
            "Time from when the leader proposes a write until the write is committed. A commit needs a network round "
            "trip and a disk write on a majority of the voters. Normal: below 50 ms on local SSDs. If it is higher, "
            "check the panels 'Log write latency' and 'Time since peer contact'. This panel has no value while there "
            "are no writes.",
            "s",
            Query(quantile(0.99, m("oarlock_raft_commit_latency_seconds_bucket"), by=""), "p99"),
            above=((0, "green"), (0.1, "orange"), (0.5, "red")),
            span=4,
        ),
        number(
            "Lowest free space",
            "Free space on the member volume that has the least space left. Normal: at least a quarter of the volume. "
            "When half or more of the voters are low on space, the cluster rejects puts with status 507, but still "
            "serves reads and deletes. Increase spec.storage.size, or delete keys.",
            "bytes",
            Query(f"min({m('oarlock_storage_free_bytes')})", "free"),
            span=4,
        ),
        number(
            "Versions",
            "Oarlock versions that the members run. Normal: one version, or two during a rolling update. If two "
            "versions persist, the RaftCluster's Progressing condition shows what the update is waiting for.",
            "none",
            Query(f"count by (version) ({m('oarlock_build_info')})", "{{version}}"),
            names=True,
            span=6,
        ),
        number(
            "Revision",
            "Current revision of the store, which increases with every change. Normal: it grows as clients write, and "
            "decreases only if the cluster is recreated.",
            "none",
            Query(f"max({m('oarlock_store_revision')})", "revision"),
            span=6,
        ),
    ]


def members() -> list[Panel]:
    return [
        graph(
            "Members by state",
            "Number of members in each state. Normal: all members are Participating. A Replaying member is reading its "
            "log after a start. An Isolated member has no contact with a leader. An Idle member has an empty disk and "
            "waits for the operator. For Corrupt, Stale, Removed and Outdated members, see `oarlock status` or the "
            "RaftCluster's status.members.",
            "none",
            Query(f"sum by (state) (max by (pod, state) ({m('oarlock_member_state')}))", "{{state}}"),
            stacked=True,
            span=12,
        ),
        graph(
            "Voters and unresponsive members",
            "Number of voters, and number of members that do not respond to the leader. Both are absent while there "
            "is no leader. Normal: all members respond. Otherwise, 'Time since peer contact' shows the member.",
            "none",
            Query(f"max({m('oarlock_raft_voters')})", "voters"),
            Query(f"sum(1 - {by_peer('oarlock_raft_peer_in_contact')})", "unresponsive"),
            span=12,
        ),
    ]


def elections() -> list[Panel]:
    losses = rise(m("oarlock_raft_leader_losses_total"), "pod, cause")
    return [
        graph(
            "Term by member",
            "Raft term of each member. Normal: all lines are equal and rarely increase. A member whose line is below "
            "the others is not receiving messages. If all lines keep increasing, no candidate can win the votes of a "
            "quorum.",
            "none",
            Query(gauge("oarlock_raft_term"), "{{pod}}"),
        ),
        graph(
            "Elections by member",
            "Elections that each member started and won. Normal: 0. If many elections start and none is won, there is "
            "no quorum or a member has a one-way network partition. The panel 'Time since leader contact' shows which "
            "members are affected.",
            "none",
            Query(rise(m("oarlock_raft_elections_started_total")), "{{pod}} started"),
            Query(rise(m("oarlock_raft_elections_won_total")), "{{pod}} won"),
        ),
        graph(
            "Leader changes by member",
            "Leader changes that each member observed, including the first leader after its start. Normal: 0. "
            "Each change interrupts the writes in progress. "
            "Unless the leadership was transferred, it also leaves the cluster without a leader for one to two "
            "seconds.",
            "none",
            Query(rise(m("oarlock_raft_leader_changes_total")), "{{pod}}"),
        ),
        graph(
            "Lost leaders by cause",
            "Why each member lost its leader or its own leadership. Normal: 0, or transfer and superseded during "
            "planned work. The causes paused, isolated, disk_hung and majority_lost point to the member that reports "
            "them. The causes leader_silent and connection_closed point to the previous leader.",
            "none",
            Query(f"{losses} > 0", "{{pod}} {{cause}}"),
            Query(f"sum({losses})", "all"),
        ),
        graph(
            "Time without a leader",
            "Time from when a member lost its leader until it learned of the next leader. A point that covers several "
            "such periods shows their sum. The wait for the first leader after a start is not included. Normal: 0, or "
            "below three seconds for an election. Longer times indicate split votes or a missing quorum.",
            "s",
            Query(rise(m("oarlock_raft_election_duration_seconds_sum")), "{{pod}}"),
        ),
        graph(
            "Time since leader contact",
            "Time since each member last received a message from a leader. Normal: below 0.2 s, and 0 on the leader. "
            "If a member's value exceeds the election timeout (1 to 2 s), that member is partitioned from the leader. "
            "If all lines rise, the cluster has no leader.",
            "s",
            Query(gauge("oarlock_raft_leader_contact_age_seconds"), "{{pod}}"),
        ),
    ]


def replication() -> list[Panel]:
    return [
        graph(
            "Apply lag",
            "Committed entries that each member has not applied yet. Normal: close to 0. If the value rises, the "
            "member's disk or CPU is too slow for the load ('Apply latency', 'CPU usage'), or the member is replaying "
            "its log after a start.",
            "short",
            Query(gauge("oarlock_raft_apply_lag_entries"), "{{pod}}"),
        ),
        graph(
            "Replication lag by peer",
            "Entries in the leader's log that each peer has not acknowledged yet. Normal: close to 0. If the value "
            "grows, the peer is down, partitioned or too slow for the load. If only just enough voters for a quorum "
            "keep up, one more failure stops all writes.",
            "short",
            Query(by_peer("oarlock_raft_peer_match_lag_entries"), "{{peer}}"),
        ),
        graph(
            "Time since peer contact",
            "Time since the leader last received a message from each peer. Normal: below 0.2 s. If a peer's value "
            "exceeds 2 s, that peer is down or partitioned from the leader.",
            "s",
            Query(by_peer("oarlock_raft_peer_contact_age_seconds"), "{{peer}}"),
        ),
        graph(
            "Commit latency",
            "Time from when the leader proposes a write until the write is committed. Normal: p99 is below 50 ms on "
            "local SSDs. If 'Log write latency' is equally high, the disk is the cause. Otherwise, the cause is the "
            "network or CPU starvation. The series 'oldest' shows how long the oldest uncommitted write has waited, "
            "and keeps rising while no quorum acknowledges it.",
            "s",
            Query(f"max({m('oarlock_raft_commit_wait_seconds')})", "oldest"),
            Query(quantile(0.5, m("oarlock_raft_commit_latency_seconds_bucket"), by=""), "p50"),
            Query(quantile(0.9, m("oarlock_raft_commit_latency_seconds_bucket"), by=""), "p90"),
            Query(quantile(0.99, m("oarlock_raft_commit_latency_seconds_bucket"), by=""), "p99"),
        ),
        graph(
            "Log growth",
            "Log entries that each member appends, commits and applies per second. Normal: the rates are the same on "
            "all members. A member whose rates stay lower is falling behind the cluster.",
            "cps",
            Query(by_pod(f"deriv({m('oarlock_raft_last_index')}[{EVERY}])"), "{{pod}} appended"),
            Query(by_pod(f"deriv({m('oarlock_raft_commit_index')}[{EVERY}])"), "{{pod}} committed"),
            Query(by_pod(f"deriv({m('oarlock_raft_applied_index')}[{EVERY}])"), "{{pod}} applied"),
        ),
        graph(
            "Commands",
            "Commands per second that the leader proposed, that followers forwarded to the leader, and that were "
            "rejected without being applied. Normal: no rejected commands. The panel 'Requests by status' shows the "
            "cause of a rejection: 412 is a failed precondition, 429 is overload, 503 is a missing leader, and 507 is "
            "a full disk.",
            "cps",
            Query(rate(m("oarlock_commands_proposed_total")), "{{pod}} proposed"),
            Query(rate(m("oarlock_commands_forwarded_total")), "{{pod}} forwarded"),
            Query(rate(m("oarlock_commands_refused_total")), "{{pod}} rejected"),
        ),
        graph(
            "Linearizable reads",
            "Linearizable reads that each member receives per second. A read waits for a round of heartbeats, so it "
            "costs a round trip to a quorum but no disk write. Normal: the rates depend on how your clients "
            "distribute their reads across the members.",
            "rps",
            Query(rate(m("oarlock_reads_total")), "{{pod}}"),
        ),
        graph(
            "Apply latency, p99",
            "Time to apply one batch of entries to the store. Batches are kept short so that they do not delay "
            "heartbeats. Normal: below 10 ms. Values above 100 ms mean that the CPU is throttled, or that the store "
            "does not fit in the page cache.",
            "s",
            Query(quantile(0.99, m("oarlock_apply_seconds_bucket")), "{{pod}}"),
        ),
    ]
