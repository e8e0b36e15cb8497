"""Lists the problems that a cluster can have, as plain data.

The conditions of a RaftCluster, `kubectl raft doctor`, the console and the alerts all take a problem's meaning, its
remedy and its section of the runbook from here. The rules that find a problem in the members' statuses are in
`oarlock.wire.health_rules`.

Each consumer had released its own name for a problem before they shared this catalog, so an entry lists those names.
"""

from dataclasses import dataclass
from typing import Final, Literal

Severity = Literal["critical", "warning", "notice"]
"""A problem is critical only if its alert can be. A notice does not affect the cluster's verdict."""

SLOW_SYNC_SECONDS: Final = 0.5  # A disk whose typical sync takes longer is slow, however fast the other disks are.


@dataclass(frozen=True, slots=True)
class Problem:
    name: str  # the code in the overview
    severity: Severity
    alert: str  # the name of the alert, and of the section of docs/runbook.md
    cause: str
    on_kubernetes: str
    on_hosts: str = ""  # It is empty if the problem exists only on Kubernetes.
    reasons: tuple[str, ...] = ()  # The reasons of the conditions. The first is used if the rule names no other.
    findings: tuple[str, ...] = ()  # the codes of `kubectl raft doctor`, with the same convention

    @property
    def runbook(self) -> str:
        return f"docs/runbook.md#{self.alert.lower()}"


NO_LEADER: Final = Problem(
    "no_leader",
    "critical",
    "OarlockNoLeader",
    "Too few voters are running and can reach each other, so writes and linearizable reads fail.",
    "Bring back the missing Pods or their Nodes, and keep their volumes.",
    "Start the missing members with their data directories, and check that they can reach each other's peer ports.",
    reasons=("NoLeader", "QuorumUncertain"),
    findings=("QuorumUncertain",),
)
COMMIT_STALLED: Final = Problem(
    "commit_stalled",
    "critical",
    "OarlockCommitStalled",
    "The cluster has a leader, but no majority of the voters stores its entries, so writes fail.",
    "Check the voters' volumes, and the MTU of the network between their Nodes. Keep every volume.",
    "Check the voters' disks, and the MTU of the network between them. Keep every data directory.",
    reasons=("CommitStalled",),
    findings=("CommitStalled",),
)
LEADER_UNREACHABLE: Final = Problem(
    "leader_unreachable",
    "warning",
    "OarlockLeaderUnreachable",
    "The followers have a leader that the operator cannot reach, so the operator neither repairs nor updates members.",
    "Restore the access to port 2380 of the leader's Pod. If that Pod was force-deleted and the other voters are a "
    "quorum, stop the leader's process on its Node, or power off that Node, so that they elect a new leader.",
    reasons=("LeaderUnreachable",),
    findings=("LeaderUnreachable",),
)
MEMBER_UNREACHABLE: Final = Problem(
    "member_unreachable",
    "warning",
    "OarlockMemberDown",
    "A member is not running, or the network does not reach it.",
    "Inspect the member's Pod and its Node. If they cannot be repaired, replace the member.",
    "Start the member, or restart it if its process hangs. If its host is permanently lost, replace the member.",
    reasons=("MembersUnhealthy",),
    findings=("MemberAway",),
)
MEMBER_BLOCKED: Final = Problem(
    "member_blocked",
    "warning",
    "OarlockMemberDown",
    "A member's container runs and accepts connections, but its process does not respond.",
    "A frozen or hung volume is the usual cause of a blocked process. Repair the volume outside Kubernetes, or replace "
    "the member.",
    findings=("MemberAway",),
)
MEMBER_DATA_LOST: Final = Problem(
    "member_data_lost",
    "warning",
    "OarlockMemberDown",
    "A member has restarted with an empty data directory, so it cannot take its earlier place in the cluster.",
    "Keep the other members' volumes. The operator replaces the member if they have a quorum.",
    "Keep the other members' data directories, and do not bootstrap a new cluster.",
)
MEMBER_DISABLED: Final = Problem(
    "member_disabled",
    "warning",
    "OarlockMemberDown",
    "A member is running, but cannot take part in the cluster.",
    "Follow the member's reason. The operator replaces the member if that is safe.",
    "Follow the member's reason, which `oarlock member status` shows.",
)
MEMBER_IMPAIRED: Final = Problem(
    "member_impaired",
    "warning",
    "OarlockMemberImpaired",
    "A member responds, but does not store new entries in time, so it adds no fault tolerance.",
    "Repair the member's volume or its Node's network outside Kubernetes, or replace the member.",
    "Repair the member's disk or its network, or replace the member.",
    reasons=("MemberImpaired",),
    findings=("MemberImpaired",),
)
NAME_LOOKUP_FAILED: Final = Problem(
    "name_lookup_failed",
    "warning",
    "OarlockPeerUnreachable",
    "A member's lookups of a running peer's host name fail or get no response.",
    "Check the cluster's DNS service, and that no NetworkPolicy blocks port 53 for the members.",
    "Check the DNS settings of the member's host, and the host name in the peer's URL.",
    reasons=("NameLookupFailed",),
    findings=("NameLookupFailed",),
)
PEER_UNREACHABLE: Final = Problem(
    "peer_unreachable",
    "warning",
    "OarlockPeerUnreachable",
    "A member cannot connect to a peer, although that peer is running.",
    "Check the network and the NetworkPolicies for port 2380 between these Pods, and their tokens and certificates.",
    "Check the network and the firewalls between these members' peer ports, and their tokens and certificates.",
    reasons=("PeerUnreachable",),
    findings=("PeerUnreachable",),
)
MEMBER_ISOLATED: Final = Problem(
    "member_isolated",
    "warning",
    "OarlockMemberDown",
    "A member is running, but receives no heartbeats.",
    "Check that no NetworkPolicy blocks port 2380. Otherwise, repair the Node's network outside Kubernetes, or replace "
    "the member on another Node.",
    "Check that no firewall blocks the peer port between the members.",
    findings=("MemberAway",),
)
OUT_OF_MEMORY: Final = Problem(
    "out_of_memory",
    "warning",
    "OarlockMemberDown",
    "The kernel has killed a member because it exceeded its memory limit.",
    "Raise spec.resources.limits.memory.",
    "Raise the memory limit of the member's service.",
    findings=("OutOfMemory",),
)
NODE_OUT_OF_MEMORY: Final = Problem(
    "node_out_of_memory",
    "warning",
    "OarlockMemberDown",
    "The kernel has killed a member that has no memory limit, because its Node ran out of memory.",
    "The member has no memory limit, so its Node ran out of memory. Raise spec.resources.requests.memory.",
    findings=("OutOfMemory",),
)
MEMBER_KILLED: Final = Problem(
    "member_killed",
    "warning",
    "OarlockMemberDown",
    "A member's process was killed, usually because it did not respond to its liveness or startup probe.",
    "A hung volume, an overloaded Node or a low CPU limit can make a member fail its probes, so check these. "
    "`kubectl describe pod POD` shows the failed probes.",
    findings=("MemberCrashed",),
)
MEMBER_STOPPED: Final = Problem(
    "member_stopped",
    "warning",
    "OarlockMemberDown",
    "A member's process has stopped normally, although its Pod was not deleted.",
    "The process stopped normally, as it does after a SIGTERM. If that repeats, look for the sender in the Pod's "
    "Events and on its Node, and check the image's entrypoint.",
    findings=("MemberCrashed",),
)
IMAGE_NOT_PULLED: Final = Problem(
    "image_not_pulled",
    "warning",
    "OarlockMemberDown",
    "A Node cannot pull the image of a member.",
    "Check spec.image and the credentials in spec.pod.imagePullSecrets. If only one Node cannot reach the registry, "
    "repair it outside Kubernetes, or replace the member on another Node.",
    findings=("ImageNotPulled",),
)
MEMBER_CRASHED: Final = Problem(
    "member_crashed",
    "warning",
    "OarlockMemberDown",
    "A member's process has exited unexpectedly.",
    "Correct the cause that its output names. `kubectl logs POD --previous` shows more. After an I/O error or with a "
    "read-only volume, delete the Pod but not its PVC, so that the volume is mounted again.",
    "Correct the cause that the end of its log names.",
    findings=("MemberCrashed",),
)
NODE_NOT_READY: Final = Problem(
    "node_not_ready",
    "warning",
    "OarlockMemberDown",
    "The Node of a member has stopped reporting to Kubernetes. The operator cannot tell whether it will return.",
    "Start the Node outside Kubernetes, or replace the member. Only if the Node is permanently off, delete the Node "
    "object, so that the member is moved or replaced.",
    findings=("NodeNotReady",),
)
STATES_DIFFER: Final = Problem(
    "states_differ",
    "critical",
    "OarlockStatesDiffer",
    "Members applied the same log with different results, so they can return different results for a read.",
    "Keep every volume, compare the members' data, and replace the members that are wrong.",
    "Keep every data directory, compare the members' data, and replace the members that are wrong.",
    reasons=("StatesDiffer",),
    findings=("StatesDiffer",),
)
STATE_DAMAGED: Final = Problem(
    "state_damaged",
    "critical",
    "OarlockStateDamaged",
    "A member has found damage in its state file, which indicates a failing disk or faulty memory.",
    "Keep the member's volume. Without an intact member, restore a backup or salvage the data.",
    "Keep the member's data directory. Without an intact member, restore a backup or salvage the data.",
    reasons=("StateDamaged",),
    findings=("StateDamaged",),
)
STORAGE_FAILED: Final = Problem(
    "storage_failed",
    "critical",
    "OarlockStateDamaged",
    "A member cannot use a file in its data directory.",
    "Keep the member's Pod running, and read its log.",
    "Keep the member running, and read its log.",
    reasons=("StorageFailed",),
    findings=("DiskFails",),
)
REPAIR_CHANGED_RESULTS: Final = Problem(
    "repair_changed_results",
    "critical",
    "OarlockRepairChangedResults",
    "A repaired state differs from the state that clients saw, so acknowledged writes may have been undone.",
    "Check the data of your applications, and then run `oarlock member clear-alarm` in the member's Pod.",
    "Check the data of your applications, and then run `oarlock member clear-alarm`.",
    reasons=("RepairChangedResults",),
    findings=("RepairChangedResults",),
)
PAGE_CHECK_OVERDUE: Final = Problem(
    "page_check_overdue",
    "warning",
    "OarlockPageCheckOverdue",
    "A member cannot finish the check of its state's pages, so a damaged page could give wrong results unnoticed.",
    "Read the member's log, and give its Pod more CPU, memory or disk space.",
    "Read the member's log, and give it more CPU, memory or disk space.",
)
DUPLICATE_MEMBER: Final = Problem(
    "duplicate_member",
    "critical",
    "OarlockDuplicateMember",
    "A process runs on a copy of a member's data, and the members reject it.",
    "Find its address in the members' logs. Stop that process, or detach the copied cluster that it belongs to.",
    "Find its address in the members' logs, and stop that process.",
    reasons=("DuplicateMember",),
    findings=("DuplicateMember",),
)
DISK_FULL: Final = Problem(
    "disk_low",
    "critical",
    "OarlockDiskFillingUp",
    "A member is low on disk space. While half or more of the voters are, only reads and deletes of keys "
    "succeed, and a custom state machine runs no commands or timers.",
    "Increase spec.storage.size. In the key-value store, you can also delete keys.",
    "Enlarge the member's disk. In the key-value store, you can also delete keys.",
    reasons=("DiskFull",),
    findings=("DiskFull",),
)
SHARED_LIMIT: Final = Problem(
    "shared_limit",
    "critical",
    "OarlockSharedLimit",
    "The cluster is near a limit that all of its clients share. At the limit, it rejects the requests that need more.",
    "Find the application that uses the most, and reduce its usage.",
    "Find the application that uses the most, and reduce its usage.",
)
CERTIFICATE_EXPIRES: Final = Problem(
    "certificate_expires",
    "warning",
    "OarlockCertificateExpires",
    "Clients and other members cannot connect to a member whose certificate has expired.",
    "Renew the certificate in your Secret. If the operator issues it, the condition Progressing names the obstacle.",
    "Replace the certificate files. The member loads them without a restart.",
    reasons=("CertificateExpires",),
    findings=("CertificateExpires",),
)
CPU_THROTTLED: Final = Problem(
    "cpu_throttled",
    "warning",
    "OarlockCpuThrottled",
    "A CPU limit stops a member for most of the time, which delays its requests and heartbeats.",
    "Raise or remove spec.resources.limits.cpu.",
    "Raise or remove the CPU limit of the container or systemd unit.",
    reasons=("CpuThrottled",),
    findings=("CpuThrottled",),
)
APPLY_LAG: Final = Problem(
    "apply_lag",
    "warning",
    "OarlockApplyLag",
    "A member has committed entries that it has not applied, so its reads are delayed or stale.",
    "Wait if the member has just started. Otherwise, check its disk space and its log for slow commands.",
    "Wait if the member has just started. Otherwise, check its disk space and its log for slow commands.",
)
COMMIT_LAG: Final = Problem(
    "commit_lag",
    "warning",
    "OarlockCommitLag",
    "A follower acknowledges the leader's entries late, because its disk or its network is slow.",
    "Check the member's disk, its network and its CPU limit.",
    "Check the member's disk and its network.",
)
SNAPSHOT_FAILING: Final = Problem(
    "snapshot_failing",
    "warning",
    "OarlockSnapshotFailing",
    "A member cannot take or fetch a snapshot, so backups can fail and new members cannot catch up.",
    "Remove the cause of the error. If the disk lacks space, increase spec.storage.size.",
    "Remove the cause of the error. The member retries automatically.",
    reasons=("SnapshotFailed",),
)
STATUS_UNAVAILABLE: Final = Problem(
    "status_unavailable",
    "warning",
    "OarlockMemberDown",
    "A member takes part in replication, but does not respond to a request for its status.",
    "Check the member's log and its CPU limit.",
    "Check the member's log and the load of its host.",
)
QUORUM_AT_RISK: Final = Problem(
    "quorum_at_risk",
    "warning",
    "OarlockQuorumAtRisk",
    "So many voters are unavailable that one more failure would stop the cluster.",
    "Do not restart members, drain Nodes or start updates until the voters are back.",
    "Do not restart or update the other members until the unavailable voters are back.",
)
VOTERS_MISSING: Final = Problem(
    "voters_missing",
    "warning",
    "OarlockClusterDegraded",
    "The cluster has fewer voters than spec.replicas, because a new member has not joined.",
    "If the new Pod does not start, remove the cause. It may need another Node.",
    reasons=("VotersMissing",),
)
VOLUME_MISSING: Final = Problem(
    "volume_missing",
    "warning",
    "OarlockClusterDegraded",
    "No volume is bound to a member's PVC, so its Pod cannot start.",
    "Create a PersistentVolume that the PVC can use, or check its StorageClass and that class's provisioner.",
    findings=("VolumeMissing",),
)
MIGRATION_FAILED: Final = Problem(
    "migration_failed",
    "warning",
    "OarlockMigrationFailed",
    "The new version of the custom state machine cannot be activated. The data is unchanged.",
    "Set spec.image to a corrected image or to the previous image.",
    "Deploy a corrected class or the previous class.",
    reasons=("MigrationFailed",),
    findings=("ClassVersionFailed",),
)
TABLES_RESTRICTED: Final = Problem(
    "tables_restricted",
    "warning",
    "OarlockTablesRestricted",
    "The leader runs a class version that is not active, and that changes or removes an index.",
    "Activate the version, or roll it back.",
    "Activate the version, or roll it back.",
    reasons=("TablesRestricted",),
    findings=("TablesRestricted",),
)
TIMERS_FAILED: Final = Problem(
    "timers_failed",
    "warning",
    "OarlockTimersFailed",
    "The command of a timer has raised an exception or has exceeded its time limit.",
    "Correct the cause, and then retry or discard the timers in the console.",
    "Correct the cause, and then run `oarlock machine timers retry --all`.",
    reasons=("TimersFailed",),
    findings=("TimersFailed",),
)
PERIODIC_COMMAND_FAILS: Final = Problem(
    "periodic_command_fails",
    "warning",
    "OarlockPeriodicCommandFails",
    "A periodic command has raised an exception or has exceeded its time limit. It runs again in its next period.",
    "Find the event timer_failed in the leader's log, and correct the cause.",
    "Find the event timer_failed in the leader's log, and correct the cause.",
    reasons=("PeriodicCommandFails",),
    findings=("PeriodicCommandFails",),
)
ACTIVATION_HELD: Final = Problem(
    "activation_held",
    "notice",
    "OarlockActivationHeld",
    "A member holds back a new version of the custom state machine.",
    "To activate the version, remove spec.holdClassVersion.",
    "To activate the version, restart the members without --hold-class-version.",
)
SLOW_DISK: Final = Problem(
    "slow_commits",
    "notice",
    "OarlockSlowDisk",
    "The disks or the network of the voters are slow.",
    "Move other workloads off the disks, or change spec.storage.storageClassName to a faster class.",
    "Move other workloads off the disks, or move the members to faster disks.",
)
SLOW_SYNCS: Final = Problem(
    "slow_syncs",
    "warning",
    SLOW_DISK.alert,
    "A member's disk takes more than half a second for a typical write to the log.",
    SLOW_DISK.on_kubernetes,
    SLOW_DISK.on_hosts,
    reasons=("SlowDisk",),
    findings=("SlowDisk",),
)
LEADER_CHANGES: Final = Problem(
    "leader_changes",
    "notice",
    "OarlockLeaderChanges",
    "Unless members were restarted, the usual causes are disk stalls, packet loss and too little CPU.",
    "Raise or remove the CPU limit, move a slow member, or raise spec.electionTimeoutMilliseconds.",
    "Move a slow member to another host, or raise --election-timeout-ms.",
)
BACKUP_TOO_OLD: Final = Problem(
    "backup_too_old",
    "warning",
    "OarlockBackupTooOld",
    "A RaftBackupSchedule is not producing backups.",
    "Read the conditions of the schedule and of its newest RaftBackup, and correct the cause.",
    findings=("ScheduleNotReady",),
)
ARCHIVER_FAILING: Final = Problem(
    "archiver_failing",
    "warning",
    "OarlockArchiverFailing",
    "The archiver is not running, or cannot store the log, so new writes cannot be restored.",
    "Follow the message of the condition Archiving.",
    "Start the archiver, and read its log.",
    findings=("ArchiverFailing",),
)
ARCHIVE_LAG: Final = Problem(
    "archive_lag",
    "warning",
    "OarlockArchiveLag",
    "The archive is behind its cluster, so the newest writes cannot be restored.",
    "Check the archiver's log, and the connection to its storage.",
    "Check the archiver's log, and the connection to its storage.",
)
ARCHIVE_GAP: Final = Problem(
    "archive_gap",
    "warning",
    "OarlockArchiveGap",
    "A part of the archived log was missed, deleted or damaged, and the archiver has continued from a new base.",
    "Find out whether the archiver was stopped or slow, or the store has lost objects.",
    "Find out whether the archiver was stopped or slow, or the store has lost objects.",
)
ROLLOUT_STALLED: Final = Problem(
    "rollout_stalled",
    "warning",
    "OarlockRolloutStalled",
    "A change to a RaftCluster is invalid, was rejected, is stuck or was rolled back.",
    "Follow the message of the condition Stalled.",
    reasons=("RolledBack",),
)
CLUSTER_DEGRADED: Final = Problem(
    "cluster_degraded",
    "warning",
    "OarlockClusterDegraded",
    "A RaftCluster has less fault tolerance than requested, or a part of its spec is not fulfilled.",
    "Follow the message of the condition Degraded.",
)
CLOCK_SKEW: Final = Problem(
    "clock_skew",
    "warning",
    "OarlockClusterDegraded",
    "The members' clocks differ by more than 30 seconds, so tokens can expire at the wrong time, and a restore to a "
    "time may be refused.",
    "Synchronize the clocks of the Nodes.",
    "Synchronize the clocks of the hosts, for example with chrony.",
    reasons=("ClocksDiffer",),
    findings=("ClocksDiffer",),
)
MEMORY_LIMIT_SMALL: Final = Problem(
    "memory_limit_small",
    "warning",
    "OarlockClusterDegraded",
    "A member's memory limit is below the supported minimum, so the kernel may kill the member under load.",
    "Raise spec.resources.limits.memory.",
    "Raise the memory limit of the container or systemd unit, and restart the member.",
)
OPEN_CLUSTER: Final = Problem(
    "open_cluster",
    "notice",
    "OarlockClusterDegraded",
    "Anyone who can reach a client port can read and change all data.",
    "Give each application a RaftUser, and set spec.auth.enabled to true. To keep the cluster open, set it to false.",
    "Give each application a token with `oarlock cluster credentials`, and run `oarlock auth enable`. To keep the "
    "cluster open, run `oarlock auth disable`.",
)
UNKNOWN_VARIABLE: Final = Problem(
    "unknown_variable",
    "notice",
    "OarlockClusterDegraded",
    "A member ignores an environment variable whose name starts with OARLOCK_.",
    "Correct or remove the variable. If the operator sets it, the member's image is too old for that setting.",
    "Correct or remove the variable, and restart the member.",
)
RESOURCE_STALLED: Final = Problem(
    "resource_stalled",
    "warning",
    "OarlockResourceStalled",
    "A RaftUser cannot get its credentials, or a RaftBackupSchedule is invalid.",
    "Follow the message of the object's condition Stalled.",
)
OPERATOR_DOWN: Final = Problem(
    "operator_down",
    "warning",
    "OarlockOperatorDown",
    "No replica of the operator is working, so no cluster is repaired, and every status is out of date.",
    "Check that the operator is running, and that the API server accepts its requests.",
)
OPERATOR_BLIND: Final = Problem(
    "operator_blind",
    "warning",
    "OarlockOperatorBlind",
    "No operator is observing the cluster, so the cluster is not repaired, and its status is out of date.",
    "Check that the operator is running, and that it can reach the API server.",
)

CATALOG: Final = tuple(value for value in list(globals().values()) if isinstance(value, Problem))
"""All problems, in the order in which problems of equal severity are listed."""
