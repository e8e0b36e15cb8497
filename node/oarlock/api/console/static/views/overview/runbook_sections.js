// Generated from docs/runbook.md by tools/render.py. Do not edit.

/** @type {Record<string, import("./runbook.js").Section>} */
// biome-ignore format: This file is generated.
export const SECTIONS = {
  oarlocknoleader: {title: "OarlockNoLeader", blocks: [
    {"paragraph": ["Too few voters are running and can reach each other, so writes and linearizable reads fail."]},
    {"code": "kubectl raft doctor NAME\noarlock member status"},
    {"paragraph": ["Bring back enough members, with their original disks, to form a majority. The cluster then resumes with all of its data."]},
    {"list": [["If a process on a host has exited, read ", {"code": "journalctl -u oarlock"}, ", and then run ", {"code": "systemctl start oarlock"}, "."], ["If the members are running, allow port 2380 between them in your firewall or NetworkPolicy."], ["If all Pods have just restarted, wait for the cluster's DNS cache to expire, which usually takes 30 seconds."], ["If a majority of the disks is lost, ", {"strong": "do not delete anything that remains"}, ", and ", {"link": "recover the quorum", "target": "run/recover.md#recover-a-lost-quorum"}, "."]]},
  ]},
  oarlockcommitstalled: {title: "OarlockCommitStalled", blocks: [
    {"paragraph": ["The leader has contact with a majority, but that majority does not store its entries. Writes fail, although reads may succeed. These commands name the voters for which the leader waits:"]},
    {"code": "kubectl raft doctor NAME\noarlock top --once"},
    {"paragraph": [{"strong": "Keep every disk."}, " Writes resume as soon as a majority works."]},
    {"list": [["Bring back any member that is ", {"link": "down", "target": "#oarlockmemberdown"}, " or ", {"link": "impaired", "target": "#oarlockmemberimpaired"}, "."], ["If all disks hang, check the storage system that they share."], ["If no member reports a cause, check the MTU of the network between the members."]]},
  ]},
  oarlockleaderunreachable: {title: "OarlockLeaderUnreachable", blocks: [
    {"paragraph": ["The followers have a leader with a quorum, so the cluster may be serving clients normally. However, the operator cannot reach that leader, and does not restart, add or remove members. ", {"strong": "Do not recover the quorum."}, " Restarting a follower does not help."]},
    {"code": "kubectl raft doctor NAME\nkubectl raft transfer NAME-1   # Name the Pod of a healthy follower."},
    {"list": [["If the leader's Pod exists, allow the operator to reach its port 2380, or transfer the leadership."], ["If that Pod was force-deleted, its process still runs on the Node. Check that the other voters are a quorum. Then reconnect the Node to the API server, stop the process there, or power off the Node. The others elect a new leader."]]},
  ]},
  oarlockleaderchanges: {title: "OarlockLeaderChanges", blocks: [
    {"paragraph": ["Find the ", {"code": "cause"}, " of each lost leader in the dashboard's panel \"Lost leaders by cause\", or in the logs:"]},
    {"code": "kubectl logs -l oarlock.dev/cluster=NAME --prefix --since=30m --tail=-1 | grep -E 'leader_lost|member_paused'\nkubectl top pod -l oarlock.dev/cluster=NAME\njournalctl -u oarlock --since=-30min | grep -E 'leader_lost|member_paused'"},
    {"paragraph": ["These causes point to the previous leader, which the field ", {"code": "leader"}, " names:"]},
    {"list": [[{"code": "leader_silent"}, ": It sent nothing for an election timeout. Its own ", {"code": "leader_lost"}, " says why, unless its host failed."], [{"code": "connection_closed"}, ": Its process exited. Read its previous log, and check whether it ran out of memory."]]},
    {"paragraph": ["These causes point to the member that reports them:"]},
    {"list": [[{"code": "paused"}, ": Its process did not run, or was blocked. Check its CPU limit, and its host's load, swapping and disk."], [{"code": "disk_hung"}, ": It was the leader, and could not write its log for at least an election timeout. Its disk is slow, hung or full."], [{"code": "replication_failed"}, ": It was the leader, and its heartbeats reached a majority, but its entries did not. Check its MTU."], [{"code": "failed"}, ": It was the leader, and has failed or was disabled. Its log event ", {"code": "fatal"}, " or ", {"code": "member_disabled"}, " says why."], [{"code": "majority_lost"}, ": It was the leader, and no majority responded. Check its network, unless the others were down."], [{"code": "isolated"}, ": It lost contact with the leader, and saw no election. Check its network, unless the others were down or its own disk hung."]]},
    {"paragraph": ["These causes indicate no fault:"]},
    {"list": [[{"code": "transfer"}, ": The leadership was transferred. The previous leader logs the ", {"code": "reason"}, "."], [{"code": "removed"}, ": The member is no longer a voter."], [{"code": "superseded"}, ": The member noticed only the next term. The other members have the cause."]]},
    {"paragraph": ["If the causes always lead to the same member, move its Pod with ", {"code": "kubectl cordon NODE"}, " and ", {"code": "kubectl delete pod NAME-1"}, ". On hosts, choose a different leader with ", {"code": "oarlock member transfer ID"}, ", and repair the faulty host. If round trips between members exceed 50 ms, ", {"link": "raise the election timeout", "target": "run/sizing.md#tune-timeouts-and-connections"}, "."]},
  ]},
  oarlockmemberdown: {title: "OarlockMemberDown", blocks: [
    {"paragraph": ["A member does not respond, or cannot participate. The node ID in the alert starts with the name of the member or its Pod."]},
    {"code": "kubectl raft doctor NAME\noarlock member status\njournalctl -u oarlock -n 50"},
    {"list": [["If the process has exited, the end of its log gives the reason. If it ran out of memory, raise its limit."], ["If it logs ", {"code": "disk_hung"}, " or does not respond, a ", {"link": "frozen or hung disk", "target": "#oarlockmemberimpaired"}, " may block it."], ["After ", {"code": "Input/output error"}, " or ", {"code": "Read-only file system"}, ", repair the storage, and mount the volume again."], ["If an embedded member has failed, its program keeps running without it. Fix the cause, and restart the program."], ["If the member is ", {"code": "Corrupt"}, ", replace it only if another member is intact. Otherwise, keep its data, and ", {"link": "salvage it or restore a backup", "target": "run/recover.md#if-a-member-is-corrupt"}, "."], ["If the member is ", {"code": "Outdated"}, ", its data is intact, but needs a newer release or a different class of its state machine. Run the one that its reason names."], ["If the member is ", {"code": "Isolated"}, ", allow port 2380 between the members."], ["If the member is ", {"code": "Idle"}, " or ", {"code": "Stale"}, ", or its host is permanently down, ", {"link": "replace it", "target": "runbook.md#lost-disks-and-volumes"}, ". Do not bootstrap it."]]},
  ]},
  oarlockmemberimpaired: {title: "OarlockMemberImpaired", blocks: [
    {"paragraph": ["A member responds, but is ", {"link": "impaired", "target": "concepts/design.md#impaired-members"}, ", so it adds no fault tolerance. ", {"strong": "Do not restart the other members."}, " Find the ", {"code": "cause"}, ":"]},
    {"code": "kubectl raft doctor NAME\njournalctl -u oarlock | grep member_impaired"},
    {"list": [["For ", {"code": "disk_hung"}, ", check the storage system, and read ", {"code": "dmesg"}, " on the member's host or Node. If a volume snapshot has left the file system frozen, run ", {"code": "fsfreeze --unfreeze MOUNT_POINT"}, " there."], ["For ", {"code": "disk_slow"}, ", see ", {"link": "OarlockSlowDisk", "target": "#oarlockslowdisk"}, "."], ["For ", {"code": "not_receiving"}, ", the network probably drops large packets. Compare the MTU of the members' hosts or Nodes."]]},
    {"paragraph": ["The member recovers automatically. If its disk cannot be repaired, ", {"link": "replace it", "target": "runbook.md#lost-disks-and-volumes"}, "."]},
  ]},
  oarlockpeerunreachable: {title: "OarlockPeerUnreachable", blocks: [
    {"paragraph": ["A member cannot connect to a running peer, so the next election may fail. In the member's status, ", {"code": "peer_errors"}, " has the ", {"code": "cause"}, " and the error:"]},
    {"code": "kubectl raft doctor NAME\noarlock member status --json"},
    {"list": [["For ", {"code": "lookup_failed"}, ", check the DNS service, and allow port 53 in your firewall or NetworkPolicy."], ["For ", {"code": "unreachable"}, ", allow port 2380 in both directions. If the error names a certificate, correct that instead."], ["For ", {"code": "rejected"}, ", check that the members have the same cluster token, and that the peer's URL leads to that peer."]]},
  ]},
  oarlockcputhrottled: {title: "OarlockCpuThrottled", blocks: [
    {"paragraph": ["A member needs more CPU time than its limit allows, so its requests and heartbeats are late."]},
    {"code": "kubectl top pod -l oarlock.dev/cluster=NAME\noarlock top --callers --once"},
    {"paragraph": ["Raise or remove ", {"code": "spec.resources.limits.cpu"}, ", or ", {"code": "CPUQuota"}, " in the systemd unit. Otherwise, reduce the callers' load."]},
  ]},
  oarlockquorumatrisk: {title: "OarlockQuorumAtRisk", blocks: [
    {"paragraph": ["One more failure would stop the cluster. ", {"strong": "Do not restart members, drain Nodes or start updates"}, " until the missing voters are back."]},
    {"code": "kubectl raft doctor NAME\noarlock member status"},
    {"paragraph": ["Bring back each member as described under ", {"link": "OarlockMemberDown", "target": "#oarlockmemberdown"}, ". If that will take long, first take a backup with ", {"code": "kubectl raft backup NAME"}, " or ", {"code": "oarlock snapshot save FILE"}, "."]},
  ]},
  oarlockcommitlag: {title: "OarlockCommitLag", blocks: [
    {"paragraph": ["The followers acknowledge writes late, because their disks or their network connections are slow."]},
    {"code": "kubectl raft status NAME\noarlock member status\noarlock top --callers --once"},
    {"list": [["If the metric ", {"code": "oarlock_wal_fsync_seconds"}, " is high on a member, see ", {"link": "OarlockSlowDisk", "target": "#oarlockslowdisk"}, "."], ["If ", {"code": "oarlock_raft_peer_contact_age_seconds"}, " is high, look for a congested network and for CPU throttling."], ["If clients write more than the disks can handle, combine small writes into ", {"link": "transactions", "target": "reference/http-api.md#transactions"}, "."]]},
  ]},
  oarlockapplylag: {title: "OarlockApplyLag", blocks: [
    {"paragraph": ["A member applies committed writes slowly or not at all, so its reads are delayed."]},
    {"code": "kubectl logs NAME-1 | grep -E 'disk_|command_|request_slow'\njournalctl -u oarlock --since=-30min | grep -E 'disk_|command_|request_slow'\noarlock top --callers --once"},
    {"list": [["If the member has just started, wait while it replays its log."], ["If the disk is full, see ", {"link": "OarlockDiskFillingUp", "target": "#oarlockdiskfillingup"}, "."], ["If the log has ", {"code": "command_slow"}, ", make that command of your state machine faster."]]},
  ]},
  oarlockslowdisk: {title: "OarlockSlowDisk", blocks: [
    {"paragraph": ["A slow disk delays writes. A healthy disk completes the following 200 synchronous writes in less than 2 seconds."]},
    {"code": "kubectl exec NAME-1 -- sh -c 'dd if=/dev/zero of=/data/probe bs=4k count=200 oflag=dsync; rm /data/probe'\nsudo sh -c 'cd /var/lib/oarlock && dd if=/dev/zero of=probe bs=4k count=200 oflag=dsync && rm probe'\niostat -x 5"},
    {"paragraph": ["Move other workloads off the disk, or move the member to a faster disk. On Kubernetes, ", {"link": "change the storage class", "target": "run/kubernetes-tasks.md#change-the-storage-class"}, ". On hosts, ", {"link": "replace the member", "target": "run/hosts.md#replace-a-member"}, "."]},
  ]},
  oarlockdiskfillingup: {title: "OarlockDiskFillingUp", blocks: [
    {"paragraph": ["While half or more of the voters are low on space, the cluster rejects puts with status 507. It still serves reads and deletes, and loses no data. The timers of a custom state machine wait."]},
    {"code": "kubectl exec NAME-1 -- du -sh /data/state /data/snapshots /data/wal\nsudo du -h -d 1 /var/lib/oarlock\noarlock usage"},
    {"paragraph": ["Do one of the following. The members continue automatically."]},
    {"list": [["Enlarge the file system, or ", {"link": "expand the volumes", "target": "run/kubernetes-tasks.md#expand-the-volumes"}, " on Kubernetes."], ["Delete keys. Their space ", {"link": "becomes free after a compaction", "target": "run/sizing.md#when-a-disk-fills-up"}, "."], ["Delete files that do not belong to Oarlock. ", {"strong": "Never delete a member's files"}, ", except for ", {"link": "quarantined data", "target": "run/sizing.md#quarantined-data"}, "."]]},
  ]},
  oarlocksharedlimit: {title: "OarlockSharedLimit", blocks: [
    {"paragraph": ["The cluster is near a ", {"link": "limit", "target": "reference/limits.md"}, " that all of its clients share. At the limit, it rejects the requests that need more, whichever client sends them. No option raises these limits. Find the limit and the busiest callers:"]},
    {"code": "kubectl raft console NAME\noarlock top --once\noarlock top --callers --once"},
    {"paragraph": ["Look up the alert's label ", {"code": "limit"}, ":"]},
    {"list": [["For ", {"code": "leases"}, ", new leases, locks and elections fail. Make the application reuse its leases or shorten their TTL. ", {"code": "oarlock lease revoke"}, " frees a lease at once, but ", {"strong": "also deletes its keys"}, ", so first look at them with ", {"code": "GET /v1/leases/ID"}, ". Do not revoke the leases of keys with a TTL, which count only if they predate cluster version 6."], ["For ", {"code": "ttl_keys"}, ", new keys with a TTL fail, but the existing keys can be refreshed. ", {"code": "oarlock usage"}, " shows which prefixes have the most keys. Delete unused keys, or shorten the TTL."], ["For ", {"code": "idempotency_records"}, ", writes with a new idempotency key fail, which includes the writes of the Python clients. Slow down the busiest writer. A record lasts 5 minutes."], ["For ", {"code": "idempotency_bytes"}, ", commands with a new idempotency key fail. Make the state machine's commands return smaller results, or call them less often."], ["For ", {"code": "tokens"}, ", new tokens and users fail. Run ", {"code": "oarlock token list"}, ", and then ", {"code": "oarlock token revoke"}, " or ", {"code": "etcdctl user delete"}, "."], ["For ", {"code": "roles"}, ", new roles fail. Delete unused roles with ", {"code": "etcdctl role delete"}, "."], ["For ", {"code": "permission_bytes"}, ", grants and new tokens fail. Revoke unused tokens with ", {"code": "oarlock token revoke"}, ", and unused permissions with ", {"code": "etcdctl role revoke-permission"}, "."], ["For ", {"code": "timers"}, ", commands that start a timer fail. Retry or discard the ", {"link": "failed timers", "target": "#oarlocktimersfailed"}, ", and cancel the timers that are no longer needed."], ["For ", {"code": "state_file_bytes"}, ", puts fail with status 507, because a member has no address space for a larger file. Delete data, ", {"link": "compact the history", "target": "run/sizing.md#compact-the-history"}, ", and run ", {"code": "oarlock member defragment"}, " for each member. If the member has logged ", {"code": "address_space_small"}, ", you can instead raise ", {"code": "ulimit -v"}, ", or use a kernel with 48-bit virtual addresses."]]},
  ]},
  oarlocksnapshotfailing: {title: "OarlockSnapshotFailing", blocks: [
    {"paragraph": ["A member cannot take or download a snapshot. Backups can fail, new members cannot catch up, and the log can fill the disk. The field ", {"code": "why"}, " of the log event has the error:"]},
    {"code": "kubectl logs NAME-1 --since=10m | grep snapshot_\njournalctl -u oarlock --since=-10min | grep snapshot_"},
    {"paragraph": ["Remove the cause. The member retries automatically."]},
    {"list": [["For ", {"code": "No space left"}, ", see ", {"link": "OarlockDiskFillingUp", "target": "#oarlockdiskfillingup"}, "."], ["For ", {"code": "Permission denied"}, ", make the member's user the owner of the data directory with ", {"code": "chown -R"}, "."], ["For ", {"code": "Input/output error"}, ", replace the disk."]]},
  ]},
  oarlockstatesdiffer: {title: "OarlockStatesDiffer", blocks: [
    {"paragraph": ["Members applied the same log but reached different states, so they can return different results for the same read. No majority shows which members are wrong."]},
    {"code": "kubectl raft doctor NAME\noarlock member status"},
    {"paragraph": [{"strong": "Keep every disk, and have clients write as little as possible."}, " On Kubernetes, pause the operator with ", {"code": "kubectl raft pause NAME"}, ". Then ", {"link": "repair the divergence", "target": "run/recover.md#repair-a-divergence"}, "."]},
  ]},
  oarlockstatedamaged: {title: "OarlockStateDamaged", blocks: [
    {"paragraph": ["A member has found damage in its state file, which indicates a failing disk or faulty memory. ", {"strong": "Keep the member's data"}, ", because its log may be needed for a quorum."]},
    {"code": "kubectl logs NAME-1 --since=2h | grep state_\njournalctl -u oarlock --since=-2h | grep state_"},
    {"list": [["With the severity ", {"code": "warning"}, ", the member repairs itself. Check its disk and memory, and move it to different hardware if the damage recurs. Restart the clients that ", {"link": "cache keys", "target": "concepts/guarantees.md#damaged-pages"}, "."], ["With ", {"code": "critical"}, ", requests for the damaged data fail, and so do backups from this member. See ", {"link": "If no intact copy exists", "target": "run/recover.md#if-no-intact-copy-exists"}, "."], ["After ", {"code": "state_file_lost"}, ", ", {"strong": "do not kill the member"}, ", because it is ", {"link": "writing a new state file", "target": "run/recover.md#repair-a-damaged-state"}, "."]]},
  ]},
  oarlockrepairchangedresults: {title: "OarlockRepairChangedResults", blocks: [
    {"paragraph": ["A member has repaired its state, and the result differs from the state that clients saw. Acknowledged writes may have been undone."]},
    {"code": "kubectl logs NAME-1 | grep -E 'state_damaged|repair_changed_results|revision_jumped'\njournalctl -u oarlock | grep -E 'state_damaged|repair_changed_results|revision_jumped'"},
    {"paragraph": ["Check the data of your applications, and the host's disk and memory. Then ", {"link": "clear the alarm", "target": "run/recover.md#if-a-repair-changes-results"}, " with ", {"code": "oarlock member clear-alarm"}, "."]},
  ]},
  oarlockpagecheckoverdue: {title: "OarlockPageCheckOverdue", blocks: [
    {"paragraph": ["A member cannot finish the check of its state's pages, so a ", {"link": "damaged page", "target": "concepts/guarantees.md#damaged-pages"}, " could give wrong results unnoticed. The alert does not mean that the state is damaged."]},
    {"code": "kubectl logs NAME-1 --since=2h | grep -E 'page_check_abandoned|scrub_failed'\njournalctl -u oarlock --since=-2h | grep -E 'page_check_abandoned|scrub_failed'"},
    {"list": [["After ", {"code": "page_check_abandoned"}, ", free disk space if the member is low on it. Otherwise, the check is too slow for the rate of writes, so give the member more CPU or memory, or write less until a check has finished."], ["After ", {"code": "scrub_failed"}, ", correct the cause that the event names."]]},
  ]},
  oarlocktimersfailed: {title: "OarlockTimersFailed", blocks: [
    {"paragraph": ["The commands of some ", {"link": "timers", "target": "machines/write.md#handle-failed-timers"}, " raised an exception or timed out, so their work is not done. The tracebacks are in the leader's log."]},
    {"code": "kubectl logs -l oarlock.dev/cluster=NAME --tail=-1 | grep timer_failed\noarlock machine timers failed"},
    {"paragraph": ["Correct the class or the data, and then run ", {"code": "oarlock machine timers retry --all"}, ". Use ", {"code": "oarlock machine timers discard ID"}, " only if a timer's work is not needed. Embedded members have ", {"code": "member.failed_timers"}, " instead."]},
  ]},
  oarlockperiodiccommandfails: {title: "OarlockPeriodicCommandFails", blocks: [
    {"paragraph": ["The latest run of a periodic command raised an exception or timed out. The traceback is in the leader's log."]},
    {"code": "kubectl logs -l oarlock.dev/cluster=NAME --tail=-1 | grep timer_failed\njournalctl -u oarlock | grep timer_failed"},
    {"paragraph": ["Correct the class or the data. The alert resolves with the command's next successful run."]},
  ]},
  oarlockduplicatemember: {title: "OarlockDuplicateMember", blocks: [
    {"paragraph": ["A process runs on a copy of a member's data directory, and the members have rejected one of the two processes. The rejected process is ", {"code": "Isolated"}, " or ", {"code": "Copied"}, ". Find out whether it runs on the copy or on the original. The URL in the log event does not prove either, because an unchanged copy advertises the original's URL."]},
    {"code": "kubectl logs -l oarlock.dev/cluster=NAME --tail=-1 | grep member_duplicated\noarlock member status\njournalctl -u oarlock | grep member_duplicated"},
    {"list": [["If the copy was rejected, stop it, or ", {"link": "detach it", "target": "run/recover.md#copy-a-namespace"}, " as an independent cluster."], ["If the original was rejected, the copy took its place while it was down. ", {"strong": "Stop both processes and replace the member"}, ", because either data directory may lack some writes."]]},
    {"paragraph": ["The alert resolves five minutes after the last rejection."]},
  ]},
  oarlockcertificateexpires: {title: "OarlockCertificateExpires", blocks: [
    {"paragraph": ["Once a member's certificate has expired, neither clients nor other members can connect to that member."]},
    {"code": "kubectl get raft/NAME -o jsonpath='{.status.tls}'\nopenssl x509 -noout -enddate -in /etc/oarlock/member.pem"},
    {"paragraph": [{"link": "Renew the certificate", "target": "run/security.md#renew-a-certificate"}, ". Members load it within seconds, or log the reason in ", {"code": "certificates_not_reloaded"}, "."]},
  ]},
  oarlockbackuptooold: {title: "OarlockBackupTooOld", blocks: [
    {"paragraph": ["A RaftBackupSchedule has not produced a backup on time. Read the condition ", {"code": "Succeeded"}, " of its newest RaftBackup:"]},
    {"code": "kubectl get raftbackupschedules,raftbackups\nkubectl describe raftbackup/BACKUP"},
    {"paragraph": ["Apply the remedy for the ", {"link": "condition's reason", "target": "reference/conditions.md#raftbackup"}, ". ", {"code": "kubectl raft backup NAME"}, " takes a backup now, but only the schedule's next successful backup resolves the alert."]},
  ]},
  oarlockarchivelag: {title: "OarlockArchiveLag", blocks: [
    {"paragraph": ["The ", {"link": "archive", "target": "run/backup.md#archive-every-write"}, " lacks recent writes, which would be lost together with the members. A lag of ", {"code": "+Inf"}, " means that the archiver has no base, or cannot list its store."]},
    {"code": "kubectl logs deploy/NAME-archiver | grep archive_problem\ncurl http://ARCHIVER:2382/status"},
    {"paragraph": ["Apply the remedy for the ", {"link": "reported problem", "target": "reference/conditions.md#archiving"}, ". ", {"strong": "Avoid restarting the archiver while its store is down"}, ", because a restart discards the entries that wait for their upload."]},
  ]},
  oarlockarchivegap: {title: "OarlockArchiveGap", blocks: [
    {"paragraph": ["The members discarded log entries before the archiver read them, or objects of the archive were deleted or damaged. The points in the gap cannot be restored. Later points can, because the archiver takes a new base."]},
    {"code": "kubectl exec deploy/NAME-archiver -- oarlock archive list\noarlock archive list ARCHIVE"},
    {"paragraph": ["Check whether the archiver or its store was down during the gap. Remove the cause, such as evictions, a low CPU limit or a lifecycle rule of the bucket. The alert resolves after one hour."]},
  ]},
  oarlockarchiverfailing: {title: "OarlockArchiverFailing", blocks: [
    {"paragraph": ["The archiver is not running, or reports a lasting problem. New writes may not be backed up, unless the problem is ", {"code": "PruneFailed"}, "."]},
    {"code": "kubectl raft doctor NAME\nkubectl describe pods -l oarlock.dev/archiver-of=NAME\ncurl http://ARCHIVER:2382/status"},
    {"paragraph": ["Apply the remedy for the ", {"link": "reported problem", "target": "reference/conditions.md#archiving"}, ". On hosts, start ", {"code": "oarlock archive run"}, " again if it has exited."]},
  ]},
  oarlockrolloutstalled: {title: "OarlockRolloutStalled", blocks: [
    {"paragraph": ["The operator cannot complete a change of the spec. The members usually keep serving with their previous settings."]},
    {"code": "kubectl raft doctor NAME"},
    {"paragraph": ["Correct the spec, or restore the previous one, for example with ", {"code": "helm rollback"}, ". The ", {"link": "condition reference", "target": "reference/conditions.md#reconciling-and-stalled"}, " explains the reasons. If the reason is ", {"code": "UpgradeNeedsStop"}, ", see ", {"link": "An upgrade needs a stop", "target": "runbook.md#an-upgrade-needs-a-stop"}, "."]},
  ]},
  oarlockmigrationfailed: {title: "OarlockMigrationFailed", blocks: [
    {"paragraph": ["The leader cannot activate a new version of the custom state machine. The data is unchanged, but commands that need the new version fail with status 503. The traceback is in the leader's log."]},
    {"code": "kubectl logs -l oarlock.dev/cluster=NAME --since=10m --tail=-1 | grep migration_failed\njournalctl -u oarlock --since=-10min | grep migration_failed"},
    {"paragraph": ["Deploy the previous class, which is safe because the new version was never active. Or correct the migration, ", {"link": "check it against a backup", "target": "machines/upgrade.md#check-a-release-against-a-backup"}, ", and deploy it."]},
  ]},
  oarlocktablesrestricted: {title: "OarlockTablesRestricted", blocks: [
    {"paragraph": ["The leader runs a class version that is not active yet, and cannot maintain an index of the active version. Commands that write to the indexed table may fail with status 503."]},
    {"code": "kubectl raft status NAME\noarlock member status"},
    {"paragraph": ["Finish the rollout and remove any ", {"link": "hold", "target": "machines/upgrade.md#hold-the-activation"}, ", or return to the previous class. You can also transfer leadership to a member that still runs the active version."]},
  ]},
  oarlockactivationheld: {title: "OarlockActivationHeld", blocks: [
    {"paragraph": ["A member ", {"link": "holds back", "target": "machines/upgrade.md#hold-the-activation"}, " a new version of the custom state machine, so calls that need that version fail with status 503."]},
    {"code": "kubectl raft status NAME\noarlock member status"},
    {"paragraph": ["To activate the version, ", {"strong": "which cannot be undone"}, ", remove ", {"code": "spec.holdClassVersion"}, " or ", {"code": "--hold-class-version"}, ". To abandon it, deploy the previous class. To continue the trial, silence the alert."]},
  ]},
  oarlockclusterdegraded: {title: "OarlockClusterDegraded", blocks: [
    {"paragraph": ["The cluster tolerates fewer failures than it should, or a part of its spec is not met."]},
    {"code": "kubectl raft doctor NAME"},
    {"paragraph": ["Apply the remedy for the ", {"link": "reason of Degraded", "target": "reference/conditions.md#degraded"}, "."]},
    {"paragraph": [{"code": "oarlock top"}, " and the console also link here for these problems:"]},
    {"list": [["For an unknown variable, correct its name, and restart the member."], ["For a small memory limit, raise it to the ", {"link": "supported minimum", "target": "reference/limits.md#memory"}, "."], ["For differing ", {"link": "clocks", "target": "runbook.md#clocks"}, ", synchronize them."], ["For a cluster without authentication, ", {"link": "secure it", "target": "run/security.md"}, "."]]},
  ]},
  oarlockresourcestalled: {title: "OarlockResourceStalled", blocks: [
    {"paragraph": ["A RaftUser lacks the credentials that it requests, or a RaftBackupSchedule takes no backups."]},
    {"code": "kubectl describe raftusers,raftbackupschedules"},
    {"paragraph": ["Apply the remedy for the reason of the ", {"link": "RaftUser", "target": "reference/conditions.md#raftuser"}, " or the ", {"link": "schedule", "target": "reference/conditions.md#ready-raftbackupschedule"}, "."]},
  ]},
  oarlockoperatordown: {title: "OarlockOperatorDown", blocks: [
    {"paragraph": ["No cluster is repaired, and ", {"code": "kubectl get raft"}, " shows the last known status, even if the members have stopped since."]},
    {"code": "kubectl -n oarlock-system get deployments,pods\nkubectl raft doctor NAME"},
    {"paragraph": ["Apply the remedies for ", {"link": "OarlockOperatorBlind", "target": "#oarlockoperatorblind"}, ". If the operator is Ready, check that Prometheus scrapes it. The alert ends one day after the last scrape, so silence it for a day if you have moved or removed the operator."]},
  ]},
  oarlockoperatorblind: {title: "OarlockOperatorBlind", blocks: [
    {"paragraph": ["The cluster's status is out of date, and no operator replaces failed members, expands volumes or renews certificates."]},
    {"code": "kubectl -n oarlock-system describe pods\nkubectl -n oarlock-system logs -l app.kubernetes.io/name=oarlock-operator --since=10m --tail=-1\nkubectl get raft -A"},
    {"list": [["If the operator is missing or scaled to 0, ", {"link": "install it", "target": "run/kubernetes.md#install-the-operator"}, " or scale it up."], ["If the operator manages only other namespaces, add the cluster's namespace to the chart value ", {"code": "watchNamespaces"}, "."], ["If its log shows that the API server rejects it, restore its RBAC roles with ", {"code": "helm upgrade"}, ", or with the ", {"code": "manifests/install.yaml"}, " of the installed release."], ["If the RaftCluster was deleted with ", {"code": "--cascade=orphan"}, ", apply it again. The operator adopts the running members."]]},
  ]},
};
