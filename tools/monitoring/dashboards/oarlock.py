"""Assembles the Grafana dashboard for a cluster. `tools/render.py --write` generates the dashboard files from it.

Every metric must either appear on a panel or be listed in `LEFT_OUT` with a reason.
"""

import json

from grafana_foundation_sdk.cog.encoder import JSONEncoder
from tools.monitoring.dashboards import archive, clients, consensus, machines, overview, service
from tools.monitoring.dashboards.kit import assembled, source_variable, variable

UID = "oarlock-cluster"
NAME = "oarlock-dashboard"

LEFT_OUT = {
    "oarlock_operator_condition": "It exists for alerts. `kubectl raft status` shows the conditions with messages.",
    "oarlock_peer_duplicates": "It is zero unless the alert OarlockDuplicateMember fires.",
    "oarlock_member_impaired": "It exists for the alert OarlockMemberImpaired. The panels show the member as Lagging.",
    "oarlock_member_peer_unreachable": "It exists for the alert OarlockPeerUnreachable.",
    "oarlock_member_cpu_throttled_ratio": "It exists for the alert OarlockCpuThrottled.",
    "oarlock_raft_commit_stall_seconds": "It exists for an alert. The panel 'Commit latency' shows the oldest write.",
    "oarlock_archive_last_gap_timestamp_seconds": "It exists for the alert OarlockArchiveGap.",
    "oarlock_access_rights": "It is a setting, which the member's status also shows.",
    "oarlock_operator_backup_due_timestamp_seconds": "It exists for the alert OarlockBackupTooOld.",
    "oarlock_operator_backup_last_success_timestamp_seconds": "`kubectl get raftbackupschedules` shows it.",
    "oarlock_machine_commands": "Every member counts each command, so the panel shows the leader's executions instead.",
    "oarlock_machine_index_entries": "It describes the data of a particular class, not the health of the cluster.",
    "oarlock_defragmentations": "Defragmentations are rare, and the free disk space shows their effect.",
    "oarlock_defragmentation_failures": "A failure changes nothing, and the member logs its cause.",
    "oarlock_cold_reads": "It helps to size the memory. The latency panels show its effect on clients.",
    "oarlock_tokens": "At the limit, the request that creates a token returns an error.",
    "oarlock_operator_ready": "The panel 'Availability and last observation' shows whether the operator has access.",
    "oarlock_operator_leader": "The panel 'Availability and last observation' shows whether any replica is active.",
    "process_virtual_memory_bytes": "It is not informative, because the store always maps 1 TiB of address space.",
}
"""The metrics that appear on no panel, and the reason for each."""

OF_OPERATOR = "Operator"
"""The only row that needs the operator's metrics."""

ROWS = {
    "Overview": overview.overview,
    "Load, space and versions": consensus.summary,
    "Members": consensus.members,
    "Elections": consensus.elections,
    "Replication": consensus.replication,
    "Disk": service.disk,
    "Snapshots": service.snapshots,
    "Archive": archive.archive,
    "HTTP": service.http,
    "etcd API": clients.etcd_api,
    "Overload": clients.overload,
    "State machine releases": machines.class_versions,
    "Commands and timers": machines.commands_and_timers,
    "Live queries": clients.live_queries,
    "Peer connections": service.peers,
    "Processes": service.processes,
    OF_OPERATOR: service.operator,
}

# The operator's series keep a cluster selectable if all its members were down for the whole time range.
KNOWN = "oarlock_operator_cluster_seen_timestamp_seconds"
VARIABLES = (
    source_variable(),
    variable(
        "namespace",
        "Namespace",
        "Namespace of the cluster",
        f'label_values({{__name__=~"oarlock_build_info|{KNOWN}"}}, namespace)',
    ),
    variable(
        "cluster",
        "Cluster",
        "Name of the RaftCluster, which is the name of its Pods without the ordinal",
        "query_result(group by (cluster) ("
        'label_replace(last_over_time(oarlock_build_info{namespace="$namespace"}[${__range_s}s]), '
        '"cluster", "$1", "pod", "(.+)-[0-9]+") '
        f'or label_replace(last_over_time({KNOWN}{{namespace="$namespace"}}[${{__range_s}}s]), '
        '"cluster", "$1", "raft_cluster", "(.+)")))',
        regex='/cluster="([^"]+)"/',
    ),
    variable(
        "pod",
        "Member",
        "Members of the cluster to show in the rows below the overview",
        'label_values(oarlock_build_info{namespace="$namespace",pod=~"$cluster-[0-9]+"}, pod)',
        several=True,
    ),
)


def render() -> str:
    """Returns the dashboard as Grafana JSON."""
    made = assembled(
        "Oarlock cluster",
        UID,
        "Shows the members of one RaftCluster and the operator's work on it. Generated from "
        "tools/monitoring/dashboards/oarlock.py.",
        VARIABLES,
        {name: row() for name, row in ROWS.items()},
    )
    return json.dumps(made, cls=JSONEncoder, indent=1, sort_keys=True) + "\n"


def config_map(dashboard: str) -> str:
    """Returns a ConfigMap with the dashboard and the label that the sidecar of Grafana's Helm chart selects."""
    lines = [
        "# Generated by tools/render.py. Do not edit.",
        "#",
        "#   kubectl apply -n NAMESPACE-OF-GRAFANA -f grafana-dashboard.yaml",
        "#",
        "apiVersion: v1",
        "kind: ConfigMap",
        "metadata:",
        f"  name: {NAME}",
        "  labels:",
        '    grafana_dashboard: "1"',
        "  annotations:",
        "    kustomize.toolkit.fluxcd.io/substitute: disabled  # Flux would replace Grafana's variables.",
        "data:",
        "  oarlock.json: |",
        *(f"    {line}" for line in dashboard.splitlines()),
    ]
    return "\n".join(lines) + "\n"
