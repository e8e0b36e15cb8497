"""Builds the Deployment `<name>-archiver`. This module is pure.

* The Pod has the settings and the network access of a backup Job, and none of the labels that select members.
* The Pod is replaced when a credential changes, so that it never depends on how soon the kubelet updates a file.
* Without a PVC, the old Pod runs until the new one is ready. Archivers may overlap, whereas a pause could leave a gap.
* Only an empty `encryptTo` ends the encryption. If the field is omitted, the Deployment keeps its keys.
"""

import hashlib
import json
from collections.abc import Mapping

from .. import names
from ..api.archive import Archive
from ..api.base import Manifest
from ..backups.job_protocol import ROOT_CA, SECRETS, ArchiveNote, build_ca_variables, format_archive_url
from ..backups.jobs import pod as job_pod
from ..backups.recorded_spec import record_spec
from ..diagnosis.hibernation import list_ordinals
from ..diagnosis.tls_migration import find_target_stage
from ..resources.common import build_child, is_owned
from ..state.observed import Cluster, ObservedState
from ..state.tls_stage import TlsStage
from .launch import HOME_VARIABLE, ROOT_CA_VARIABLE

CONTAINER = "archiver"
# An archiver buffers the log while it verifies a base, so it needs more memory than a backup Job.
RESOURCES = {"requests": {"cpu": "200m", "memory": "256Mi"}, "limits": {"cpu": "1", "memory": "1Gi"}}
SCRAPE = {"prometheus.io/scrape": "true", "prometheus.io/port": str(names.PROGRESS_PORT)}


def is_bootstrapped(cluster: Cluster) -> bool:
    return cluster.status.bootstrap is not None and bool(cluster.status.bootstrap.cluster_id)


def should_run(world: ObservedState) -> bool:
    """Returns False until the cluster exists, so that nothing prunes an archive that a restore is reading."""
    return is_bootstrapped(world.cluster) and not (world.cluster.spec.hibernated and not world.pods)


def build_deployment(
    world: ObservedState, image: str, kubernetes: str, store_secret: Mapping[str, str], live: Manifest | None
) -> Manifest:
    """`kubernetes` identifies the Kubernetes cluster, and `store_secret` is the data of the store's Secret."""
    cluster, archive = world.cluster, world.cluster.spec.archive
    assert archive is not None
    owner, claim = _choose_owner(cluster, kubernetes, live), archive.destination.persistent_volume_claim
    selector = {names.ARCHIVER_OF_LABEL: cluster.name}
    template = job_pod.build_template(cluster.name, archive.destination, image, archive.service_account_name)
    meta, pod = template["metadata"], template["spec"]
    meta["labels"] |= selector | job_pod.claim_labels(archive.destination)
    if cluster.spec.pod is not None and names.OWN_MONITOR_LABEL in (labels := cluster.spec.pod.labels or {}):
        meta["labels"][names.OWN_MONITOR_LABEL] = labels[names.OWN_MONITOR_LABEL]
    # The client token is for commands such as `oarlock undo`. The cluster token could issue such a token anyway.
    job_pod.mount_cluster_secrets(pod, cluster.name, with_client_token=True)
    probe = {"httpGet": {"path": "/livez", "port": "metrics"}, "timeoutSeconds": 5}
    pod["restartPolicy"] = "Always"
    pod["containers"][0]["env"] += _build_environment(world, archive, kubernetes, has_ca="ca.crt" in store_secret)
    pod["containers"][0] |= {
        "name": CONTAINER,
        "command": ["python3", "-m", "oarlock_operator.archiver.launch"],
        "args": _build_arguments(world, archive, owner, _choose_encryption(archive, live)),
        "ports": [{"name": "metrics", "containerPort": names.PROGRESS_PORT, "protocol": "TCP"}],
        "readinessProbe": probe | {"periodSeconds": 5},
        "livenessProbe": probe | {"periodSeconds": 30, "failureThreshold": 6},
        "resources": RESOURCES,
        "terminationMessagePolicy": "FallbackToLogsOnError",
    }
    settings = job_pod.dump_settings(job_pod.cluster_settings(cluster.spec)) | job_pod.dump_settings(archive.job)
    if common := settings.get("commonAnnotations"):
        settings["commonAnnotations"] = common | SCRAPE
    job_pod.apply_settings(template, settings, with_scratch=True)
    inputs = json.dumps([template, world.token, world.authorities, store_secret], sort_keys=True)
    digest = {names.TEMPLATE_ANNOTATION: hashlib.sha256(inputs.encode()).hexdigest()[:16]}
    meta["annotations"] = SCRAPE | meta.get("annotations", {}) | digest
    surge = int(claim is None)  # A volume may be attachable to only one Node.
    spec = {
        "replicas": int(should_run(world)),
        "revisionHistoryLimit": 1,
        "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": 1 - surge}},
        "selector": {"matchLabels": selector},
        "template": template,
    }
    annotations = {names.ARCHIVE_OWNER_ANNOTATION: owner}
    return build_child(cluster, "apps/v1", "Deployment", names.archiver(cluster.name), annotations, spec=spec)


def _choose_owner(cluster: Cluster, kubernetes: str, live: Manifest | None) -> str:
    """Returns a name that a re-created RaftCluster shares with its predecessor, but a copy does not.

    A RaftCluster keeps its owner name when the CA of Kubernetes is rotated.
    """
    annotations = live["metadata"].get("annotations", {}) if live is not None and is_owned(live, cluster) else {}
    recorded = str(annotations.get(names.ARCHIVE_OWNER_ANNOTATION, ""))
    return recorded if recorded.startswith(f"{cluster.scope}@") else f"{cluster.scope}@{kubernetes}"


def _choose_encryption(archive: Archive, live: Manifest | None) -> list[str]:
    """Returns the archiver's options. The previous keys also apply to a new destination, which records none yet."""
    if archive.encrypt_to is not None:
        return [f"--encrypt-to={key}" for key in archive.encrypt_to] or ["--end-encryption"]
    containers = live["spec"]["template"]["spec"]["containers"] if live is not None else ()
    arguments = (argument for one in containers if one["name"] == CONTAINER for argument in one.get("args", ()))
    return [argument for argument in arguments if argument.startswith("--encrypt-to=")]


def _choose_scheme(world: ObservedState) -> str:
    """Returns a scheme that every member accepts, also during a migration to or from TLS."""
    strict = {pod.tls_stage.scheme for pod in world.pods if pod.tls_stage is not TlsStage.BOTH}
    return strict.pop() if len(strict) == 1 else find_target_stage(world).scheme


def _build_arguments(world: ObservedState, archive: Archive, owner: str, encryption: list[str]) -> list[str]:
    cluster, scheme = world.cluster, _choose_scheme(world)
    # One surplus member is included, because it may be replacing the only regular member.
    pods = [names.pod(cluster.name, ordinal) for ordinal in list_ordinals(world)[: cluster.spec.replicas + 1]]
    note = ArchiveNote(cluster=cluster.name, spec=record_spec(cluster.spec))
    return [
        *("archive", "run", "--output=json", f"--token-file={SECRETS}/token", f"--listen=:{names.PROGRESS_PORT}"),
        *(f"--interval={archive.interval_seconds}s", f"--keep={archive.keep}", f"--owner={owner}"),
        *(f"--peer={names.peer_url(cluster.name, cluster.namespace, pod, scheme)}" for pod in pods),
        *encryption,
        f"--note={job_pod.escape_json(note.model_dump_json())}",
    ]


def _build_environment(world: ObservedState, archive: Archive, kubernetes: str, *, has_ca: bool) -> list[Manifest]:
    """Returns the variables of the archiver, which also configure the commands that a user runs in its Pod."""
    cluster, scheme = world.cluster, _choose_scheme(world)
    values = {
        HOME_VARIABLE: f"{cluster.namespace}@{kubernetes}",
        "OARLOCK_ARCHIVE": format_archive_url(archive.destination),
        "OARLOCK_ENDPOINTS": names.endpoint(cluster.name, cluster.namespace, scheme),
        "OARLOCK_CA_FILE": f"{SECRETS}/ca.crt" if scheme == "https" else "",
        **(build_ca_variables(archive.destination) if has_ca else {}),
    }
    root_ca = {"configMapKeyRef": {"name": ROOT_CA, "key": "ca.crt", "optional": True}}
    literals = ({"name": name, "value": value} for name, value in values.items() if value)
    return [*literals, {"name": ROOT_CA_VARIABLE, "valueFrom": root_ca}]
