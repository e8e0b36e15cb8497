"""Defines the names of the API group, labels, annotations, field managers, child objects and members.

These names are stored in Kubernetes objects, which outlive an operator version. A name must therefore never change
after it has been released.
"""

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
"""On a PVC: the UID of the RaftCluster that the PVC was created for. The UID shows whether a volume was left behind
by an earlier RaftCluster of the same name."""
DESIRED_ANNOTATION = f"{GROUP}/desired"
"""On a child object: the hash of the applied manifest. The hash lets the operator detect that a field was removed from
the manifest."""
TEMPLATE_ANNOTATION = f"{GROUP}/template"
"""On the StatefulSet and on an archiver's Pod: the hash of the Pod template that the operator rendered."""
IMAGE_ANNOTATION = f"{GROUP}/requested-image"
"""On the StatefulSet: the members' image, before any admission policy has rewritten it."""
STORAGE_ANNOTATION = f"{GROUP}/requested-storage"
"""On the StatefulSet's PVC template: a hash of the size and the class, before any admission policy has changed them."""
MUTATED_ANNOTATION = f"{GROUP}/mutated"
"""On a child object: the changes of admission policies that the operator has accepted (`resources/mutations.py`)."""
REVISIONS_ANNOTATION = f"{GROUP}/equivalent-revisions"
"""On the StatefulSet: a hash of its Pod template, and the revisions that differ only because of admission policies."""
COMMON_ANNOTATION = f"{GROUP}/common-metadata"
"""On a PVC or a Secret: a hash of the common labels and annotations, and their keys (`api/common_metadata.py`)."""
PAUSED_ANNOTATION = f"{GROUP}/paused"
"""On a RaftCluster: if "true", the operator only updates the status and changes nothing else."""
KEEP_REPOSITORY_ANNOTATION = f"{GROUP}/keep-repository"
"""On a RaftCluster: if "true", the user chose only the tag of `spec.image`, and the chart supplied the repository."""
FAILURE_CONDITION_ANNOTATION = f"{GROUP}/failure-condition"
"""On a RaftBackupSchedule: if "Degraded", that condition replaces Ready while backups fail."""
SNAPSHOT_ANNOTATION = f"{GROUP}/snapshot-now"
"""On a RaftCluster: each new value makes every participating member take one snapshot."""

ROTATE_ANNOTATION = f"{GROUP}/rotate-token"
"""On a RaftCluster or a RaftUser: each new value rotates its token once. On the token's Secret: the last value that the
operator has handled."""
OVERLAP_ANNOTATION = f"{GROUP}/previous-token-until"
"""On a RaftUser's Secret: the time at which the token that the last rotation replaced is revoked."""
ETCD_METRICS_ANNOTATION = f"{GROUP}/etcd-metrics"
"""On a Pod: indicates that `spec.etcdMetrics` is true. The Helm chart's PodMonitor then sets the Prometheus `job` label
to the value that etcd's alerts expect."""
OWN_MONITOR_LABEL = f"monitoring.{GROUP}/own-monitor"
"""On a Pod, through `spec.pod.labels`: the cluster's Helm release has its own PodMonitor, so the PodMonitor of the
operator's chart skips the Pod."""
TLS_ANNOTATION = f"{GROUP}/tls"
"""On a Pod: its TLS stage (`state.tls_stage.TlsStage`). A Pod without this annotation uses plaintext HTTP."""
ROTATE_CA_ANNOTATION = f"{GROUP}/rotate-ca"
"""On a RaftCluster: each new value rotates the CA once. On the CA Secret: the last value that the operator has
handled."""
TRUSTED_ANNOTATION = f"{GROUP}/ca-trusted"
"""On a RaftCluster: the ID of a new CA. The user sets it to confirm that all applications trust that CA."""
SIGNED_BY_ANNOTATION = f"{GROUP}/signed-by"
"""On the Secret with the members' certificate: the ID of the CA that signed the certificate."""
TEMPORARY_ANNOTATION = f"{GROUP}/temporary"
"""On a PVC: marks the volume of the extra member that runs while the cluster changes its storage class."""
HIBERNATED_ANNOTATION = f"{GROUP}/hibernated"
"""On the StatefulSet of a hibernated or resuming cluster: the number of replicas before hibernation."""
REPLACE_ANNOTATION = f"{GROUP}/replace"
"""On a RaftCluster: a comma-separated list of node IDs. The user declares that these members have lost their disks."""
RECOVER_ANNOTATION = f"{GROUP}/recover"
"""On a RaftCluster: the user sets it to the RaftCluster's UID to request a quorum recovery."""
JUMP_ANNOTATIONS = (f"{GROUP}/recover-bump-revision", f"{GROUP}/recover-min-revision")
"""On a RaftCluster: the size of a quorum recovery's revision jump, and the revision that the recovery must exceed."""
MANAGERS_ANNOTATION = f"{GROUP}/field-managers"
"""On a RaftCluster that was restored in place: its earlier `managedFields` as JSON, until they are reinstated."""
APPLIED_ANNOTATION = f"{GROUP}/last-applied"
"""On a RaftCluster that was restored in place: kubectl's last applied configuration, until it is reinstated."""
ORIGIN_ANNOTATION = f"{GROUP}/origin"
"""On the Secrets with the cluster token, the CA and the certificate: the scope (`NAMESPACE/NAME`) of the cluster that
the Secret was created for."""
REFRESHED_ANNOTATION = f"{GROUP}/refreshed"
"""On a PodDisruptionBudget: the operator changes this annotation's value to make Kubernetes count the healthy Pods
again."""
MEMBER_ANNOTATION = f"{GROUP}/member"
"""On a PVC: the node ID of the member whose data is on the volume."""
DISCARD_ANNOTATION = f"{GROUP}/discard"
"""On a PVC: the node ID of a member whose replacement was requested while this volume was unusable or slow."""
QUARANTINES_ANNOTATION = f"{GROUP}/quarantines"
"""On a PVC: the quarantines that are not expendable, separated by commas, as a member last reported them."""
CLASS_ANNOTATION = f"{GROUP}/requested-class"
"""On a PVC: its storage class, if `spec.storage.storageClassName` has ever named that class."""
SUBSTITUTE_ANNOTATION = f"{GROUP}/substitutes-class"
"""On a PVC: the storage class that the StatefulSet requested, if an admission policy gave the PVC a different one."""
DEFAULTS_ANNOTATION = f"{GROUP}/defaults"
"""On a PVC: the defaults that were chosen when its cluster was created (`resources/recorded_defaults.py`)."""
SECURITY_ANNOTATION = f"{GROUP}/security"
"""On a PVC: the protections that apply if the spec omits them (`resources/security_record.py`)."""
UNPRUNED = {
    "argocd.argoproj.io/compare-options": "IgnoreExtraneous",
    "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
}
"""Argo CD annotations. The operator sets them on every object that gets its labels from `labels()`.

Argo CD can mistake `app.kubernetes.io/instance` for its own tracking label. Argo CD would then delete every object that
has this label and no owner. Such objects include retained PVCs, and child objects that were restored or orphaned. These
annotations prevent Argo CD from deleting them.
"""

BACKUP_LABEL = f"{GROUP}/backup"
"""On a Job and its Pods: the name of the RaftBackup that the Job belongs to."""
BACKUP_OF_LABEL = f"{GROUP}/backup-of"
"""On the Pod of a backup Job: the name of the RaftCluster, whose NetworkPolicy admits Pods with this label."""
ARCHIVER_OF_LABEL = f"{GROUP}/archiver-of"
"""On the Pod of an archiver: the name of the RaftCluster. The Pod also has `BACKUP_OF_LABEL`."""
ARCHIVE_CLAIM_LABEL = f"{GROUP}/archive-claim"
"""On the Pod of an archiver: a hash of the name of the PVC that holds the archive."""
ARCHIVE_OWNER_ANNOTATION = f"{GROUP}/archive-owner"
"""On the Deployment of an archiver: the owner name that it records in the archive."""
CLIENT_OF_LABEL = f"{GROUP}/client-of"
"""On any Pod: the name of a RaftCluster in its namespace, whose NetworkPolicy admits the Pod to the client port."""
SCHEDULE_LABEL = f"{GROUP}/schedule"
"""On a RaftBackup: the name of the RaftBackupSchedule that created it."""
SCHEDULED_ANNOTATION = f"{GROUP}/scheduled-at"
"""On a RaftBackup that a schedule created: the time that it was scheduled for."""
EXPIRED_ANNOTATION = f"{GROUP}/expired"
"""On a RaftBackup: if "true", the stored backup is deleted with the RaftBackup, regardless of the deletion policy."""
RECORD_ANNOTATION = f"{GROUP}/stored"
"""On a RaftBackup: the location and the owner of the stored backup (`backups.observed_state.BackupRecord`, as JSON)."""
JOB_ANNOTATION = f"{GROUP}/job-settings"
"""On a RaftBackup: the Job settings that the RaftBackup inherits. They are recorded so that a Job can delete the stored
backup after the cluster is gone. On a Job: the hash of the settings that the Job was created with."""
ACCOUNT_ANNOTATION = f"{GROUP}/service-account"
"""On a restore Job: the ServiceAccount that the spec requested. An admission webhook may have set a different one."""
CREATED_FOR_ANNOTATION = f"{GROUP}/created-for"
"""On a RaftBackup: the UID of the RaftBackupSchedule that created it."""
TAKE_OVER_ANNOTATION = f"{GROUP}/take-over"
"""On a RaftBackup: a user sets it to "true" to make this RaftBackup the owner of its stored backup. The user thereby
confirms that the original RaftBackup is gone."""
STORED_FINALIZER = f"{GROUP}/stored-backup"
"""Blocks the deletion of a RaftBackup until the stored backup has been deleted."""
FINAL_FINALIZER = f"{GROUP}/final-backup"
"""Blocks the deletion of a RaftCluster until its final backup exists, if `spec.finalBackup` requires one."""
CASCADES = ("foregroundDeletion", "orphan")
"""The finalizers that Kubernetes sets on a deleted object while it deletes or orphans the object's dependents."""
FINAL_LABEL = f"{GROUP}/final-backup-of"
"""On a final RaftBackup: the UID of the RaftCluster that is being deleted. The deletion waits for this backup to be
verified."""

MEMBER_CONTAINER = "oarlock"
CLIENT_PORT, PEER_PORT, OPS_PORT = 2379, 2380, 2381
PROGRESS_PORT = 2382
"""The port on which a backup Job reports its progress, and an archiver serves its status and metrics."""

MANAGER = "oarlock-operator"
STATUS_MANAGER = "oarlock-operator-status"
DEFAULTS_MANAGER = "oarlock-operator-defaults"
BOOTSTRAP_MANAGER = "oarlock-operator-latch"  # Existing objects store this name in their managedFields.
OPERATION_MANAGER = "oarlock-operator-operation"
REFRESH_MANAGER = "oarlock-operator-refresh"
VOLUME_MANAGER = "oarlock-operator-volume"
ROLLOUT_MANAGER = "oarlock-operator-rollout"
BACKUP_MANAGER = "oarlock-operator-backup"
RECOVERY_MANAGER = "oarlock-operator-recovery"
SCHEDULES_MANAGER = "oarlock-operator-schedules"
LAST_BACKUP_MANAGER = "oarlock-operator-last-backup"
FINAL_MANAGER = "oarlock-operator-final-backup"


def requests_recovery(annotations: Mapping[str, str], uid: str) -> bool:
    """Returns True if the annotations request a quorum recovery of the RaftCluster with this UID.

    A user may copy a manifest that includes the annotation. The annotation then has no effect on the copy, because it
    contains the UID of the original RaftCluster.
    """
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


def user_ca_secret(cluster: str) -> str:
    """Returns the name of the Secret with the CA that signs the client certificates of RaftUsers."""
    return f"{cluster}-users-ca"


def ca_config_map(cluster: str) -> str:
    return f"{cluster}-ca"


def client_admin(cluster: str) -> str:
    """Returns the name of the Secret with the administrator's credentials for the client port."""
    return f"{cluster}-client-admin"


ADMIN_TOKEN = MANAGER
"""The name of the administrator's client token, as registered with the members (see `client_admin`)."""
USER_TOKENS = "raftuser."
"""The prefix in the name of a RaftUser's token, `raftuser.NAMESPACE.NAME`. The token's name is unambiguous, because
neither NAMESPACE nor NAME can contain a dot."""


SECOND_TOKEN = "__2"
"""The suffix in the name of a RaftUser's token after every other rotation. No RaftUser's name has an underscore.

The members take both names for one caller (`oarlock.base.token_names`), so a retry may use either token.
"""


def user_tokens(namespace: str, name: str) -> tuple[str, str]:
    """Returns the two names between which the tokens of a RaftUser alternate."""
    first = f"{USER_TOKENS}{namespace}.{name}"
    return first, first + SECOND_TOKEN


def certificate_prefix(uid: str) -> str:
    """Returns the start of the common name in a RaftUser's certificate, which is also its certificate token's name.

    A random suffix follows. The name has only one dot, so it differs from the results of `user_tokens`.
    """
    return f"{USER_TOKENS}{uid}_"


def backup_job(backup: str, action: str) -> str:
    """Returns the name of a RaftBackup's Job. `action` is `take`, `find` or `delete`."""
    return f"{backup}-{action}"


def final_backup(cluster: str, part: str) -> str:
    """Returns the name of a final backup.

    `part` is the suffix of the name. It must have six characters, because a cluster name has up to 40 characters and a
    RaftBackup name is limited to 52.
    """
    return f"{cluster}-last-{part}"


def restore_job(cluster: str) -> str:
    return f"{cluster}-restore"


def archiver(cluster: str) -> str:
    return f"{cluster}-archiver"


def lease(cluster: str) -> str:
    return f"oarlock-{cluster}"


def pod(cluster: str, ordinal: int) -> str:
    return f"{cluster}-{ordinal}"


def claim(cluster: str, ordinal: int) -> str:
    return f"data-{cluster}-{ordinal}"


def ordinal_of_pod(cluster: str, name: str) -> int | None:
    """Returns the ordinal in a Pod name or member name, or None if the name does not belong to this cluster."""
    match = re.fullmatch(re.escape(cluster) + r"-(0|[1-9][0-9]{0,5})", name)
    return int(match[1]) if match else None


def ordinal_of_claim(cluster: str, name: str) -> int | None:
    return ordinal_of_pod(cluster, name.removeprefix("data-")) if name.startswith("data-") else None


def member_name(node_id: str) -> str:
    """Returns the member name in a node ID of the form `<name>-<incarnation>`.

    See safety rule 15 (IDs are never reused).
    """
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
    """Returns the URL of the cluster's client Service."""
    return f"{scheme}://{cluster}.{namespace}.svc:{CLIENT_PORT}"


def owner(cluster: str, uid: str, *, controller: bool = True) -> dict[str, Any]:
    """Returns an owner reference to a RaftCluster.

    `blockOwnerDeletion` is false, because setting it would require permission to update the owner's finalizers.
    """
    return {
        "apiVersion": API_VERSION,
        "kind": KIND,
        "name": cluster,
        "uid": uid,
        "controller": controller,
        "blockOwnerDeletion": False,
    }


def labels(cluster: str) -> dict[str, str]:
    """Returns the labels of child objects.

    The Pod template has these labels too, so a recreated Pod has them from the start.
    """
    return {
        "app.kubernetes.io/name": "oarlock",
        "app.kubernetes.io/instance": cluster,
        "app.kubernetes.io/managed-by": "oarlock-operator",
        CLUSTER_LABEL: cluster,
    }


def selector(cluster: str) -> dict[str, str]:
    """Returns the immutable labels by which the Services, PodDisruptionBudget and StatefulSet select the Pods."""
    return {"app.kubernetes.io/name": "oarlock", CLUSTER_LABEL: cluster}


def explain_invalid_replacement(cluster: str, annotations: Mapping[str, str]) -> str:
    """Returns a message if the annotation `oarlock.dev/replace` lists something else than node IDs, such as a Pod."""
    if all(ordinal_of_member(cluster, entry) is not None for entry in parse_declared_lost(annotations)):
        return ""
    return (
        f"The annotation {REPLACE_ANNOTATION} has an entry that is not a node ID of this cluster, and has no effect. "
        f"A node ID is the Pod's name with a suffix. `kubectl raft members {cluster}` lists them."
    )


def parse_declared_lost(annotations: Mapping[str, str]) -> frozenset[str]:
    """Returns the node IDs in the annotation `oarlock.dev/replace`."""
    return frozenset(filter(None, map(str.strip, annotations.get(REPLACE_ANNOTATION, "").split(","))))


def is_paused(annotations: Mapping[str, str] | None) -> bool:
    """Returns whether the annotations of a RaftCluster pause the operator for that cluster."""
    return (annotations or {}).get(PAUSED_ANNOTATION, "").strip().lower() in ("true", "yes", "on", "1")
