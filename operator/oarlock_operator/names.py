"""Names that outlive every version: the API group, labels, child objects, and what a member is called.

Rules of this module: pure string functions; a name given here once is never changed.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

GROUP = "oarlock.dev"
VERSION = "v1alpha1"
API_VERSION = f"{GROUP}/{VERSION}"
PLURAL = "raftclusters"
KIND = "RaftCluster"
USER_PLURAL = "raftusers"
USER_KIND = "RaftUser"
BACKUP_PLURAL = "raftbackups"
BACKUP_KIND = "RaftBackup"
SCHEDULE_PLURAL = "raftbackupschedules"
SCHEDULE_KIND = "RaftBackupSchedule"

CLUSTER_LABEL = f"{GROUP}/cluster"
CLUSTER_UID_LABEL = f"{GROUP}/cluster-uid"
"""On volume claims, as born: which RaftCluster object they were made for. It tells a leftover disk from a new one."""
DESIRED_ANNOTATION = f"{GROUP}/desired"
"""Hash of the manifest that was applied, so that a field we stop sending is noticed."""
TEMPLATE_ANNOTATION = f"{GROUP}/template"
"""On the StatefulSet: hash of the pod template that was rendered for it."""
PAUSED_ANNOTATION = f"{GROUP}/paused"
"""On a RaftCluster, "true": nothing but its status is written."""
SNAPSHOT_ANNOTATION = f"{GROUP}/snapshot-now"
"""On a RaftCluster: each participating member takes a snapshot once for each new value."""

ROTATE_ANNOTATION = f"{GROUP}/rotate-token"
"""On a RaftCluster: the admin token is replaced once for each new value. On its Secret: the last such value."""
TLS_ANNOTATION = f"{GROUP}/tls"
"""On pods: what they speak (`stage.TlsStage`). None: plain HTTP."""
ROTATE_CA_ANNOTATION = f"{GROUP}/rotate-ca"
"""On a RaftCluster: the authority is replaced once for each new value. On its Secret: the last such value."""
TRUSTED_ANNOTATION = f"{GROUP}/ca-trusted"
"""On a RaftCluster: id of the new authority that all applications trust by now, as a person says."""
SIGNED_BY_ANNOTATION = f"{GROUP}/signed-by"
"""On the Secret with the members' certificate: id of the authority that has signed it."""
TEMPORARY_ANNOTATION = f"{GROUP}/temporary"
"""On a volume claim: made for the further member that a cluster has while its volumes get another class."""
HIBERNATED_ANNOTATION = f"{GROUP}/hibernated"
"""On the StatefulSet of a cluster that hibernates, or resumes: how many replicas it had before."""
REPLACE_ANNOTATION = f"{GROUP}/replace"
"""On a RaftCluster: node ids of members whose disks a person says are lost, with commas between them."""
RECOVER_ANNOTATION = f"{GROUP}/recover"
"""On a RaftCluster, its own uid: a person asks to recover the quorum that it has lost."""
ORIGIN_ANNOTATION = f"{GROUP}/origin"
"""On Secrets with the admin token, the CA and the certificate: the scope that they were made for."""
REFRESHED_ANNOTATION = f"{GROUP}/refreshed"
"""On a disruption budget: changed so that Kubernetes counts its pods anew."""
MEMBER_ANNOTATION = f"{GROUP}/member"
"""On a volume claim: node id of the member whose disk it holds."""
DEFAULTS_ANNOTATION = f"{GROUP}/defaults"
"""On a volume claim: the defaults that were chosen when its cluster was created (`resources/recorded_defaults.py`)."""
UNPRUNED = {
    "argocd.argoproj.io/compare-options": "IgnoreExtraneous",
    "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
}
"""Annotations of every object with `labels`. Argo CD can take `app.kubernetes.io/instance` for its own tracking label.
It then deletes such an object whenever it has no owner: a retained claim, or a restored or orphaned child."""

BACKUP_LABEL = f"{GROUP}/backup"
"""On Jobs and their pods: the RaftBackup that they work for."""
BACKUP_OF_LABEL = f"{GROUP}/backup-of"
"""On pods of such Jobs: the RaftCluster, whose members let them in."""
SCHEDULE_LABEL = f"{GROUP}/schedule"
"""On a RaftBackup: the RaftBackupSchedule that made it."""
SCHEDULED_ANNOTATION = f"{GROUP}/scheduled-at"
"""On such a RaftBackup: for which time of the schedule."""
EXPIRED_ANNOTATION = f"{GROUP}/expired"
"""On a RaftBackup, "true": what is stored is deleted with it, whatever its deletion policy."""
RECORD_ANNOTATION = f"{GROUP}/stored"
"""On a RaftBackup: where its backup is stored, and who owns it (`backups.observed_state.BackupRecord`, as JSON)."""
JOB_ANNOTATION = f"{GROUP}/job-settings"
"""On a RaftBackup: the Job settings that it inherits, which a deletion needs after the cluster is gone. On a Job: the
hash of the settings that it was created with."""
CREATED_FOR_ANNOTATION = f"{GROUP}/created-for"
"""On a RaftBackup: uid of the RaftBackupSchedule that created it."""
TAKE_OVER_ANNOTATION = f"{GROUP}/take-over"
"""On a RaftBackup, "true": the user confirms that no RaftBackup in another Kubernetes cluster owns its backup."""
STORED_FINALIZER = f"{GROUP}/stored-backup"
"""On a RaftBackup: it stays until what is stored has been deleted."""
FINAL_FINALIZER = f"{GROUP}/final-backup"
"""On a RaftCluster with `spec.finalBackup`: it stays until its last backup exists."""
CASCADES = ("foregroundDeletion", "orphan")
"""Kubernetes' own, while it sees to what a deleted object owns: it deletes that first, or lets it be."""
FINAL_LABEL = f"{GROUP}/final-backup-of"
"""On a RaftBackup: uid of the RaftCluster that goes once it is verified."""

CLIENT_PORT, PEER_PORT, OPS_PORT = 2379, 2380, 2381
PROGRESS_PORT = 2382
"""On which the Job of a backup says how far it is."""

MANAGER = "oarlock-operator"
STATUS_MANAGER = "oarlock-operator-status"
LATCH_MANAGER = "oarlock-operator-latch"
OPERATION_MANAGER = "oarlock-operator-operation"
REFRESH_MANAGER = "oarlock-operator-refresh"
VOLUME_MANAGER = "oarlock-operator-volume"
ROLLOUT_MANAGER = "oarlock-operator-rollout"
BACKUP_MANAGER = "oarlock-operator-backup"
RECOVERY_MANAGER = "oarlock-operator-recovery"
LAST_BACKUP_MANAGER = "oarlock-operator-last-backup"
FINAL_MANAGER = "oarlock-operator-final-backup"


def asks_to_recover(annotations: Mapping[str, str], uid: str) -> bool:
    """Of the RaftCluster with this uid. An annotation that was copied with a manifest means another one."""
    return annotations.get(RECOVER_ANNOTATION) == uid


def peers_service(cluster: str) -> str:
    return f"{cluster}-peers"


def network_policy(cluster: str) -> str:
    return f"{cluster}-members"


def admin_secret(cluster: str) -> str:
    return f"{cluster}-admin"


def admin_copy(cluster: str) -> str:
    return f"{cluster}-admin-copy"


def certificate_secret(cluster: str) -> str:
    return f"{cluster}-certificate"


def ca_secret(cluster: str) -> str:
    return f"{cluster}-authority"


def ca_config_map(cluster: str) -> str:
    return f"{cluster}-ca"


def client_admin(cluster: str) -> str:
    """Secret with what an administrator needs on the client port."""
    return f"{cluster}-client-admin"


ADMIN_TOKEN = MANAGER
"""Name of the token in it, on the members."""
USER_TOKENS = "raftuser."
"""What the names of the tokens of RaftUsers begin with. Neither a namespace nor a RaftUser has a dot in its name."""


def user_token(namespace: str, name: str) -> str:
    return f"{USER_TOKENS}{namespace}.{name}"


def backup_job(backup: str, action: str) -> str:
    """`action`: take, find or delete."""
    return f"{backup}-{action}"


def final_backup(cluster: str, part: str) -> str:
    """`part`: six characters. A RaftBackup has at most 52 in its name."""
    return f"{cluster}-last-{part}"


def restore_job(cluster: str) -> str:
    return f"{cluster}-restore"


def lease(cluster: str) -> str:
    return f"oarlock-{cluster}"


def pod(cluster: str, ordinal: int) -> str:
    return f"{cluster}-{ordinal}"


def claim(cluster: str, ordinal: int) -> str:
    return f"data-{cluster}-{ordinal}"


def ordinal_of_pod(cluster: str, name: str) -> int | None:
    """The ordinal of a pod (or of a member, which records its pod's name); None for a name that is not ours."""
    match = re.fullmatch(re.escape(cluster) + r"-(0|[1-9][0-9]{0,5})", name)
    return int(match[1]) if match else None


def ordinal_of_claim(cluster: str, name: str) -> int | None:
    return ordinal_of_pod(cluster, name.removeprefix("data-")) if name.startswith("data-") else None


def member_name(node_id: str) -> str:
    """The name in `<name>-<incarnation>` (rule 15): all before the last dash."""
    return node_id.rpartition("-")[0]


def ordinal_of_member(cluster: str, node_id: str) -> int | None:
    return ordinal_of_pod(cluster, member_name(node_id))


def host(cluster: str, namespace: str, pod_name: str) -> str:
    return f"{pod_name}.{peers_service(cluster)}.{namespace}.svc"


def peer_url(cluster: str, namespace: str, pod_name: str, scheme: str = "http") -> str:
    return f"{scheme}://{host(cluster, namespace, pod_name)}:{PEER_PORT}"


def client_url(cluster: str, namespace: str, pod_name: str, scheme: str = "http") -> str:
    return f"{scheme}://{host(cluster, namespace, pod_name)}:{CLIENT_PORT}"


def endpoint(cluster: str, namespace: str, scheme: str = "http") -> str:
    """Where clients find the cluster."""
    return f"{scheme}://{cluster}.{namespace}.svc:{CLIENT_PORT}"


def owner(cluster: str, uid: str, *, controller: bool = True) -> dict[str, Any]:
    """An owner reference. `blockOwnerDeletion` stays false: it would need the right to update finalizers."""
    return {
        "apiVersion": API_VERSION,
        "kind": KIND,
        "name": cluster,
        "uid": uid,
        "controller": controller,
        "blockOwnerDeletion": False,
    }


def labels(cluster: str) -> dict[str, str]:
    """The labels of every child. Pods carry them from the template, so that a recreated pod has them at once."""
    return {
        "app.kubernetes.io/name": "oarlock",
        "app.kubernetes.io/instance": cluster,
        "app.kubernetes.io/managed-by": "oarlock-operator",
        CLUSTER_LABEL: cluster,
    }


def selector(cluster: str) -> dict[str, str]:
    """What Services, the disruption budget and the StatefulSet select: template labels only, immutable."""
    return {"app.kubernetes.io/name": "oarlock", CLUSTER_LABEL: cluster}
