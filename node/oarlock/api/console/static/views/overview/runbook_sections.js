// Generated from docs/runbook.md by tools/render.py. Do not edit.

/** @type {Record<string, import("./runbook.js").Section>} */
// biome-ignore format: This file is generated.
export const SECTIONS = {
  oarlocknoleader: {title: "OarlockNoLeader", blocks: [
    {"paragraph": ["The cluster accepts no writes and serves no linearizable reads. Either no member is running, or too few working voters can reach each other to form a majority."]},
    {"paragraph": [{"strong": "Diagnose:"}, " Find the missing members and the cause."]},
    {"code": "kubectl get raft/NAME -o jsonpath='{.status.conditions[?(@.type==\"Available\")].message}'\nkubectl get pods -l oarlock.dev/cluster=NAME -o wide\noarlock member status                             # without Kubernetes"},
    {"paragraph": [{"strong": "Fix:"}, " Bring back enough members to form a majority. The members must use their original disks. The cluster then resumes automatically with all of its data."]},
    {"list": [["If Pods are ", {"code": "Pending"}, ", their Nodes are gone, full or cordoned. The reason is at the end of ", {"code": "kubectl describe pod NAME-0"}, "."], ["If the Pods are running but cannot reach each other, allow port 2380 between them in your NetworkPolicy or firewall."], ["If you run without Kubernetes and the processes have exited, ", {"code": "journalctl -u oarlock"}, " shows why. Run ", {"code": "systemctl start oarlock"}, " on each host."], ["If so many disks are lost that the remaining members cannot form a majority, ", {"strong": "do not delete anything that remains"}, ". Recover the quorum from the disk with the newest data, ", {"link": "on Kubernetes", "target": "guides/manage-clusters.md#recover-a-lost-quorum"}, " or ", {"link": "without Kubernetes", "target": "guides/run-without-kubernetes.md#recover-a-lost-quorum"}, "."]]},
  ]},
  oarlockleaderchanges: {title: "OarlockLeaderChanges", blocks: [
    {"paragraph": ["The cluster repeatedly loses its leader because heartbeats arrive late. The usual causes are disk stalls, packet loss and too little CPU. Each leader change delays clients for a second or two."]},
    {"paragraph": [{"strong": "Diagnose:"}, " Find out which members lose leadership, and check their CPU usage and Events."]},
    {"code": "kubectl logs -l oarlock.dev/cluster=NAME --prefix --since=30m --tail=-1 | grep -E 'leader_lost|leader_elected|disk_full'\nkubectl top pod -l oarlock.dev/cluster=NAME\nkubectl get events --field-selector involvedObject.name=NAME-0"},
    {"paragraph": [{"strong": "Fix:"}]},
    {"list": [["If the same member repeatedly gains and loses leadership, its host is slow. To move the member, run ", {"code": "kubectl cordon NODE"}, " and then ", {"code": "kubectl delete pod NAME-1"}, ". Without Kubernetes, transfer leadership to a different member with ", {"code": "oarlock member transfer ID"}, ", and then run ", {"code": "systemctl stop oarlock"}, " on the slow host."], ["If CPU usage is near the limit, raise or remove ", {"code": "spec.resources.limits.cpu"}, "."], ["If round-trip times between members exceed 50 ms, raise ", {"link": "spec.electionTimeoutMilliseconds", "target": "guides/tune-members.md"}, ". Without Kubernetes, raise ", {"link": "--election-timeout-ms", "target": "guides/run-without-kubernetes.md"}, "."]]},
  ]},
  oarlockmemberdown: {title: "OarlockMemberDown", blocks: [
    {"paragraph": ["A member does not respond, or cannot participate in the cluster. The other members serve clients as long as a majority of the voters works. The console reports this problem immediately, but the alert fires only after ten minutes. On Kubernetes, the operator restarts or replaces a failed member when it can do so safely. The alert therefore means that the operator could not fix the member."]},
    {"paragraph": [{"strong": "Diagnose:"}, " Inspect the member's Pod or host. The alert names the member's node ID, which is the Pod's name followed by a dash and a random suffix. For example, ", {"code": "three-1-0123456789abcdef"}, " runs in the Pod ", {"code": "three-1"}, "."]},
    {"code": "kubectl describe pod NAME-1\nkubectl logs NAME-1 --previous\noarlock member status                             # without Kubernetes: unresponsive members and their addresses"},
    {"paragraph": [{"strong": "Fix:"}]},
    {"list": [["If the process has exited, the last lines of its log give the reason. Without Kubernetes, start the process with ", {"code": "systemctl start oarlock"}, "."], ["If the process is running and has logged ", {"code": "member_disabled"}, ", see ", {"link": "Lost disks and volumes", "target": "guides/troubleshooting.md#lost-disks-and-volumes"}, ". If it has not logged that event, make sure that port 2380 between the members is not blocked by a NetworkPolicy or firewall."], ["If the member's Node is permanently down, run ", {"code": "kubectl delete node NODE"}, ". If you run without Kubernetes and the host is permanently down, ", {"link": "replace the member", "target": "guides/run-without-kubernetes.md#replace-a-member"}, "."]]},
  ]},
  oarlockquorumatrisk: {title: "OarlockQuorumAtRisk", blocks: [
    {"paragraph": ["So many voters are unavailable that one more failure would stop the cluster. ", {"strong": "Do not restart members, drain Nodes or start updates"}, " until the voters are back."]},
    {"paragraph": [{"strong": "Diagnose:"}, " Find the unavailable members. The alert OarlockMemberDown also fires for each of them."]},
    {"code": "kubectl get raft/NAME -o jsonpath='{.status.conditions[?(@.type==\"Degraded\")].message}'\noarlock member status                             # without Kubernetes"},
    {"paragraph": [{"strong": "Fix:"}, " Bring back each member as described under ", {"link": "OarlockMemberDown", "target": "#oarlockmemberdown"}, ". If that will take a long time, first take a backup with ", {"code": "kubectl raft backup NAME"}, ". Without Kubernetes, take the backup with ", {"code": "oarlock snapshot save FILE"}, "."]},
  ]},
  oarlockcommitlag: {title: "OarlockCommitLag", blocks: [
    {"paragraph": ["The cluster commits writes slowly, because too few followers acknowledge the leader's log entries in time. Either the followers' disks are slow, or the network connections to the followers are slow."]},
    {"paragraph": [{"strong": "Diagnose:"}, " Find out which followers are behind. On Kubernetes, run ", {"code": "kubectl raft status NAME"}, " instead of the following command."]},
    {"code": "oarlock member status"},
    {"paragraph": ["Then run these two queries in Prometheus. The first shows which member's disk is slow. The second shows how long ago the leader last had contact with each peer."]},
    {"code": "histogram_quantile(0.99, rate(oarlock_wal_fsync_seconds_bucket[5m]))\noarlock_raft_peer_contact_age_seconds"},
    {"paragraph": [{"strong": "Fix:"}]},
    {"list": [["If a disk is slow, see ", {"link": "OarlockSlowDisk", "target": "#oarlockslowdisk"}, "."], ["If all disks are fast, look for other traffic on the members' network, and for CPU limits that throttle the members."], ["If clients write more than the disks can handle, combine many small writes into one ", {"link": "transaction", "target": "reference/http-api.md#transactions"}, ", which needs only one log entry."]]},
  ]},
  oarlockapplylag: {title: "OarlockApplyLag", blocks: [
    {"paragraph": ["A member stores log entries, but applies them to its state machine too slowly or not at all. That member serves reads with a delay, and its next restart takes longer."]},
    {"paragraph": [{"strong": "Diagnose:"}, " Look for disk problems and slow commands."]},
    {"code": "kubectl logs NAME-1 | grep -E 'disk_|command_'\nkubectl get raft/NAME -o jsonpath='{.status.members}'\noarlock member status                             # without Kubernetes: the state Lagging and its reason"},
    {"paragraph": [{"strong": "Fix:"}]},
    {"list": [["If the disk is full, see ", {"link": "OarlockDiskFillingUp", "target": "#oarlockdiskfillingup"}, ". The member continues automatically when space is available."], ["If the member has logged ", {"code": "command_slow"}, ", fix the slow command in your ", {"link": "custom state machine", "target": "guides/state-machines.md"}, "."], ["If the member has just started and is replaying a long log, wait."]]},
  ]},
  oarlockslowdisk: {title: "OarlockSlowDisk", blocks: [
    {"paragraph": ["A member's disk is slow. Slow disks delay writes, because a write is acknowledged only when a majority of the voters has stored it on disk. Disk latency above one second also causes leader elections."]},
    {"paragraph": [{"strong": "Diagnose:"}, " Measure the disk. The ", {"code": "dd"}, " command makes 200 synchronous writes. A healthy disk completes them in less than 2 seconds."]},
    {"code": "kubectl exec NAME-1 -- sh -c 'dd if=/dev/zero of=/data/probe bs=4k count=200 oflag=dsync; rm /data/probe'\niostat -x 5                                       # on the member's host: disk utilization"},
    {"paragraph": [{"strong": "Fix:"}, " Move other workloads off the disk, or move the members to faster disks by ", {"link": "changing the storage class", "target": "concepts/how-the-operator-works.md#changing-the-storage-class"}, ". Without Kubernetes, ", {"link": "replace the member", "target": "guides/run-without-kubernetes.md"}, " with a member on a different host."]},
  ]},
  oarlockdiskfillingup: {title: "OarlockDiskFillingUp", blocks: [
    {"paragraph": ["The warning alert predicts that a member's disk will be full within four hours. The critical alert means that the member is low on space, with less than 64 MiB free. Once half or more of the voters are low on space, the cluster rejects puts with status 507. It continues to serve reads and deletes, and no data is lost."]},
    {"paragraph": [{"strong": "Diagnose:"}, " Find out what uses the space."]},
    {"code": "kubectl exec NAME-1 -- du -sh /data/state /data/snapshots /data/wal        # space used by each directory\noarlock list --keys-only | cut -d/ -f1 | sort | uniq -c                    # number of keys for each top-level prefix"},
    {"paragraph": [{"strong": "Fix:"}, " Do one of the following."]},
    {"list": [["Expand the volumes: ", {"code": "kubectl patch raft/NAME --type=merge -p '{\"spec\": {\"storage\": {\"size\": \"20Gi\"}}}'"}, "."], ["Delete keys. Their space ", {"link": "becomes free five minutes later", "target": "guides/disk-space.md#when-a-disk-fills-up"}, "."], ["Delete files that do not belong to Oarlock. ", {"strong": "Never delete a member's files"}, ", except for ", {"link": "quarantined data", "target": "guides/disk-space.md#quarantined-data"}, "."]]},
  ]},
  oarlocksnapshotfailing: {title: "OarlockSnapshotFailing", blocks: [
    {"paragraph": ["A member repeatedly fails to take or download a snapshot. Without snapshots, the member's log is never truncated. The log then fills the disk, and each restart takes longer than the last."]},
    {"paragraph": [{"strong": "Diagnose:"}, " Find the operating system's error in the ", {"code": "why"}, " field of the log event ", {"code": "snapshot_failed"}, " or ", {"code": "snapshot_not_fetched"}, "."]},
    {"code": "kubectl get raft/NAME -o jsonpath='{.status.conditions[?(@.type==\"Degraded\")].message}'\nkubectl logs NAME-1 --since=10m | grep snapshot_\njournalctl -u oarlock --since=-10min | grep snapshot_      # without Kubernetes"},
    {"paragraph": [{"strong": "Fix:"}, " Remove the cause of the error. The member retries automatically."]},
    {"list": [["For ", {"code": "No space left"}, ", see ", {"link": "OarlockDiskFillingUp", "target": "#oarlockdiskfillingup"}, "."], ["For ", {"code": "Permission denied"}, " or ", {"code": "not permitted"}, ", make the member's user the owner of the data directory with ", {"code": "chown -R"}, "."], ["For ", {"code": "Input/output error"}, ", replace the failing disk."]]},
  ]},
  oarlockstatesdiffer: {title: "OarlockStatesDiffer", blocks: [
    {"paragraph": ["Members applied the same log but reached different states, so two members can return different results for the same read."]},
    {"paragraph": [{"strong": "Diagnose:"}, " Find the members whose state differs from the leader's."]},
    {"code": "kubectl get raft/NAME -o jsonpath='{.status.conditions[?(@.type==\"Progressing\")].message}'\noarlock member status                             # without Kubernetes"},
    {"paragraph": [{"strong": "Fix:"}, " Do not change anything until you have read ", {"link": "State divergence", "target": "guides/troubleshooting.md#state-divergence"}, ". In short, keep every volume, compare the members' data, and replace the members that are wrong."]},
  ]},
  oarlockduplicatemember: {title: "OarlockDuplicateMember", blocks: [
    {"paragraph": ["A process is running on a copy of a member's data directory and has the cluster token. The members have rejected that process."]},
    {"paragraph": [{"strong": "Diagnose:"}, " Find the rejected process, which reports the state ", {"code": "Isolated"}, " or ", {"code": "Copied"}, ". Then determine whether it runs on the copy or on the original data directory."]},
    {"code": "oarlock member status --token-file token\nkubectl logs NAME-0 | grep member_duplicated"},
    {"paragraph": ["The log event ", {"code": "member_duplicated"}, " contains the URL that the rejected process advertises. That URL alone does not identify the copy. If the copy's configuration is unchanged, the copy advertises the same URL as the healthy original."]},
    {"paragraph": [{"strong": "Fix:"}]},
    {"list": [["If the rejected process is the copy, stop it. If you want to keep using the copy, detach it instead. Detaching turns the copy into an independent cluster. Detaching relies on ", {"link": "scopes", "target": "reference/glossary.md#scope"}, ", so it requires Oarlock 0.3.0 or newer. See the procedures ", {"link": "on Kubernetes", "target": "guides/velero.md#copy-a-namespace"}, " and ", {"link": "without Kubernetes", "target": "concepts/cluster-copies.md"}, "."], ["If the rejected process is the original member, then the copy connected while that member was down, and took its place. Stop both processes and replace the member, because either data directory may be missing some writes."]]},
    {"paragraph": ["The alert resolves five minutes after the last rejection."]},
  ]},
  oarlockcertificateexpires: {title: "OarlockCertificateExpires", blocks: [
    {"paragraph": ["A member's certificate is about to expire. After it expires, neither clients nor other members can connect to the member. The warning alert starts to fire 14 days before expiry. During the last 3 days, the critical alert fires as well."]},
    {"paragraph": [{"strong": "Diagnose:"}, " Check the expiry date."]},
    {"code": "kubectl get raft/NAME -o jsonpath='{.status.tls}'\nopenssl x509 -noout -enddate -in /etc/oarlock/tls.crt      # without Kubernetes"},
    {"paragraph": [{"strong": "Fix:"}, " ", {"link": "Renew the certificate", "target": "guides/tls.md#renew-a-certificate"}, ". Members load the new certificate within seconds. If a member does not load it, the log event ", {"code": "certificates_not_reloaded"}, " explains why."]},
  ]},
  oarlockbackuptooold: {title: "OarlockBackupTooOld", blocks: [
    {"paragraph": ["A RaftBackupSchedule has not produced a successful backup on time. The cluster itself may be healthy."]},
    {"paragraph": [{"strong": "Diagnose:"}, " Find the newest RaftBackup that has not succeeded, and read its ", {"code": "Succeeded"}, " condition. In these commands, NAME is that RaftBackup, not the RaftCluster."]},
    {"code": "kubectl get raftbackupschedules,raftbackups\nkubectl describe raftbackup/NAME\nkubectl logs job/NAME-take"},
    {"paragraph": ["The Job's log may be gone, because Kubernetes deletes a Job ten minutes after the Job has finished."]},
    {"paragraph": [{"strong": "Fix:"}, " Apply the remedy for the ", {"link": "condition's reason", "target": "reference/conditions.md#raftbackup"}, ". The alert resolves when the schedule's next backup succeeds. If you need a backup sooner, ", {"link": "take one manually", "target": "guides/backup-and-restore.md"}, ". A manual backup does not resolve the alert, because only the schedule's own backups count."]},
  ]},
  oarlockoperatorblind: {title: "OarlockOperatorBlind", blocks: [
    {"paragraph": ["The cluster's members are running and serve clients, but the operator is not observing the cluster. Failed members are not replaced, volumes are not expanded, and certificates are not renewed."]},
    {"paragraph": [{"strong": "Diagnose:"}, " Check that the operator is running and that the RaftCluster exists. If you installed the operator as the Helm release ", {"code": "oarlock"}, ", its Deployment is named ", {"code": "oarlock-oarlock-operator"}, "."]},
    {"code": "kubectl -n oarlock-system get pods\nkubectl -n oarlock-system logs deploy/oarlock-operator --since=10m\nkubectl get raft -A"},
    {"paragraph": [{"strong": "Fix:"}]},
    {"list": [["If the operator is not installed, ", {"link": "install it", "target": "guides/helm.md"}, ". If its Deployment is scaled to 0, scale it to 1."], ["If the operator is restricted to a namespace that does not contain the cluster, correct the chart value ", {"code": "watchNamespace"}, "."], ["If the operator's Pod is not running, the reason is at the end of ", {"code": "kubectl -n oarlock-system describe pod"}, "."], ["If the Pod is running but not Ready, its log says whether the API server is unreachable or is rejecting the operator's requests. To restore the operator's RBAC roles, run ", {"code": "helm upgrade"}, " or ", {"code": "kubectl apply -f manifests/install.yaml"}, "."], ["If the RaftCluster was deleted with ", {"code": "--cascade=orphan"}, ", apply it again. The operator adopts the running members."]]},
  ]},
};
