"""Lists a backup store, or rehearses a restore from an archive, by running a temporary Pod.

A Pod is needed because a PVC is reachable only inside Kubernetes, and the same is often true of a bucket. The Pod runs
the same program as the backup Jobs and has the same `app.kubernetes.io/name` label. It only reads from the store, and
the credentials never leave Kubernetes.
"""

import json
import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from pydantic import ValidationError

from oarlock.cli.output import USAGE, CommandError, print_note
from oarlock_kubectl.kubectl import CLUSTERS, Kubectl, kubectl_error, missing_permission
from oarlock_kubectl.observe import OPERATOR
from oarlock_operator.api.archive import RestoreTarget
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.common_metadata import read_common, with_common
from oarlock_operator.api.destination import Destination
from oarlock_operator.api.spec import Spec
from oarlock_operator.backups import listing_format
from oarlock_operator.backups.job_protocol import ORDER_VARIABLE, JobOrder, JobOutcome, Rehearsal
from oarlock_operator.backups.jobs import pod as job_pod
from oarlock_operator.backups.jobs import store_mounts
from oarlock_operator.backups.listing_format import CatalogEntry

PAUSE_SECONDS, LOG_SECONDS = 1.0, 120.0
CONTAINER = "backup"
NEVER_STARTS = ("CreateContainerConfigError", "InvalidImageName", "ErrImageNeverPull", "ImagePullBackOff")


@dataclass(frozen=True, slots=True)
class StoreListing:
    namespace: str  # the namespace in which the command operates
    entries: list[CatalogEntry]


@dataclass(frozen=True, slots=True)
class ListingPod:
    kubectl: Kubectl
    end: float  # the deadline, on the monotonic clock
    image: str = ""
    overrides: str = ""
    cluster: str = ""  # If this RaftCluster exists, a listing Pod gets its common labels and annotations.
    job_settings: ReadOnlyManifest | None = None  # those of the Job that wrote the backup, if they are known

    def list(self, destination_fields: Mapping[str, Any]) -> StoreListing:
        """Lists the backups in a backup store. Raises CommandError.

        `destination_fields` has the fields of a RaftBackup's `destination`, and optionally a `serviceAccountName` for
        the Pod.
        """
        desired = build_pod(destination_fields, self.image or self._operator_image(), self.end - time.monotonic())
        settings = self.job_settings or {}
        for cluster in self.kubectl.get(CLUSTERS, self.cluster).items if self.cluster else ():
            desired["metadata"] = with_common(desired["metadata"], read_common(cluster["spec"]))
            settings = {**(cluster["spec"].get("pod") or {}), **(cluster["spec"].get("job") or {}), **settings}
        if destination_fields.get("persistentVolumeClaim"):
            _run_as_writer(desired["spec"], settings)
        namespace, log = self._run(desired)
        try:
            return StoreListing(namespace, listing_format.decode(log))
        except ValueError:
            text = (
                "the Pod's log contains only part of the backup list: use a longer prefix, such as the directory of "
                "one cluster"
            )
            raise CommandError(text, reason="listing_failed") from None

    def rehearse(self, restore: Mapping[str, Any], spec: Spec) -> Rehearsal:
        """Reads an archive as the restore Job of a cluster with this spec would. Raises CommandError.

        `restore` has the fields of `spec.bootstrap.restore`. Without a target, the archive is only listed.
        """
        pod = build_pod(restore, self.image or self._operator_image(), self.end - time.monotonic(), rehearse_for=spec)
        try:
            return Rehearsal.model_validate_json(listing_format.unpack(self._run(pod)[1]))
        except ValueError:
            raise CommandError("the Pod's log has no complete result of the replay", reason="listing_failed") from None

    def _run(self, desired: ReadOnlyManifest) -> tuple[str, str]:
        """Runs the Pod, and returns its namespace and its log."""
        meta = self.kubectl.create(self._apply_overrides(desired))["metadata"]
        try:
            _check_exit(self._wait(meta["name"]))
            log = self.kubectl.run("logs", meta["name"], "-c", CONTAINER, seconds=LOG_SECONDS)
        finally:
            self._delete(meta["name"])
        if log.code:
            raise kubectl_error(log)
        return meta["namespace"], log.output

    def _operator_image(self) -> str:
        for scope in (("-A",), ()):  # The user may have access to only this namespace.
            for item in self.kubectl.get("deployments.apps", *scope, "-l", OPERATOR).items:
                for container in item.get("spec", {}).get("template", {}).get("spec", {}).get("containers", ()):
                    if container["name"] == "operator":
                        return str(container["image"])
        text = (
            "the operator's Deployment was not found, or you do not have permission to list it: specify the "
            "operator's image with --operator-image"
        )
        raise CommandError(text, reason="not_installed")

    def _apply_overrides(self, desired: ReadOnlyManifest) -> ReadOnlyManifest:
        if not self.overrides:
            return desired
        patch = ("patch", "--local", "-f", "-", "-o", "json", f"--patch={self.overrides}")
        result = self.kubectl.run(*patch, given=json.dumps(desired))
        if result.code:
            raise CommandError(f"--overrides is not a valid patch for a Pod: {kubectl_error(result)}", USAGE)
        patched: ReadOnlyManifest = json.loads(result.output)
        return patched

    def _wait(self, name: str) -> ReadOnlyManifest:
        """Waits until the listing container exits, and returns its terminated state.

        It does not wait for the Pod to finish, because a sidecar may keep the Pod running.
        """
        last_message = ""
        while True:
            objects = self.kubectl.get("pods", name)
            if objects.denied:
                raise missing_permission(objects.denied)
            if not objects.items:
                raise CommandError(
                    f"the Pod {name} was deleted before it finished listing the backups", reason="listing_failed"
                )
            ended, why = read_progress(objects.items[0])
            if ended is not None:
                return ended
            if why != last_message:
                print_note(f"{name}: {why}")
            last_message = why
            if time.monotonic() > self.end:
                raise CommandError(f"timed out while listing the backups ({why}): increase --timeout", reason="timeout")
            time.sleep(PAUSE_SECONDS)

    def _delete(self, name: str) -> None:
        try:
            self.kubectl.change("delete", "pods", name, "--ignore-not-found", "--wait=false")
        except CommandError as e:
            print_note(f"the Pod {name} could not be deleted: {e}")


def build_pod(
    destination_fields: Mapping[str, Any], image: str, seconds: float, *, rehearse_for: Spec | None = None
) -> dict[str, Any]:
    """Returns the Pod's manifest.

    The manifest sets no user ID, because OpenShift assigns one. It sets all resource requests and limits, because a
    quota may require them.
    """
    try:
        destination = Destination.model_validate(destination_fields)
        target = RestoreTarget.model_validate(fields) if (fields := destination_fields.get("target")) else None
    except ValidationError as e:
        first = e.errors()[0]
        raise CommandError(f"the backup store's {first['loc'][-1]} is not valid: {first['msg']}", USAGE) from None
    order = JobOrder(action="rehearse" if rehearse_for else "list", cluster="", destination=destination, target=target)
    order_json = job_pod.escape_json(order.model_dump_json(exclude_defaults=True))
    volumes, mounted, environment = store_mounts.build_store_mounts(destination, read_only=True)
    container = {
        "name": CONTAINER,
        "image": image,
        "command": ["python3", "-m", "oarlock_operator.backups"],
        "env": [{"name": ORDER_VARIABLE, "value": order_json}, *environment],
        "resources": {"requests": {"cpu": "250m", "memory": "256Mi"}, "limits": {"cpu": "500m", "memory": "256Mi"}},
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        },
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": mounted,
    }
    spec = {
        "restartPolicy": "Never",
        "activeDeadlineSeconds": max(60, int(seconds)),
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "securityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [container],
        "volumes": volumes,
        **(
            {"serviceAccountName": destination_fields["serviceAccountName"]}
            if destination_fields.get("serviceAccountName")
            else {}
        ),
    }
    labels = {"app.kubernetes.io/name": "oarlock-backup", **store_mounts.build_store_labels(destination)}
    meta = {"generateName": "oarlock-list-", "labels": labels}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": spec}
    if rehearse_for is not None:
        _imitate_restore_job(pod, order, rehearse_for)
    return pod


def _run_as_writer(pod: dict[str, Any], job_settings: ReadOnlyManifest) -> None:
    """Gives the Pod the user and the groups of the backup Jobs, because nobody else can read their files."""
    for target, field in ((pod, "securityContext"), (pod["containers"][0], "containerSecurityContext")):
        context = job_settings.get(field) or {}
        target["securityContext"] |= {
            key: context[key] for key in (*job_pod.IDS, "supplementalGroups") if key in context
        }


def _imitate_restore_job(pod: dict[str, Any], order: JobOrder, spec: Spec) -> None:
    """Gives the Pod the memory, scratch space and other settings of the Job, so that it fails if the Job would."""
    settings = {"resources": job_pod.RESOURCES, **job_pod.dump_settings(job_pod.cluster_settings(spec))}
    if "storageClassName" in settings.get("scratch", {}):  # A new volume is writable only with an fsGroup.
        pod["spec"]["securityContext"] |= job_pod.IDS
    job_pod.mount_tmp(pod["spec"])
    job_pod.prepare_archive_reader(pod["spec"], order.destination, order.target)
    job_pod.apply_settings(pod, settings, with_scratch=True)


def read_progress(pod: ReadOnlyManifest) -> tuple[ReadOnlyManifest | None, str]:
    """Returns the container's terminated state if it has exited, or else a description of what the Pod is doing.

    Raises CommandError if the Pod will never run.
    """
    status = pod.get("status", {})
    state: ReadOnlyManifest = next(
        (container["state"] for container in status.get("containerStatuses", ()) if container["name"] == CONTAINER), {}
    )
    if "terminated" in state:
        return state["terminated"], ""
    if "running" in state:
        return None, "reading the backup store"
    unscheduled = (
        condition for condition in status.get("conditions", ()) if condition.get("reason") == "Unschedulable"
    )
    cause: ReadOnlyManifest = (
        status if status.get("phase") == "Failed" else state.get("waiting") or next(unscheduled, {})
    )
    why = ": ".join(filter(None, (cause.get("reason"), cause.get("message")))) or "starting"
    no_claim = "persistentvolumeclaim" in why and "not found" in why
    if status.get("phase") == "Failed" or cause.get("reason") in NEVER_STARTS or no_claim:
        raise CommandError(f"the Pod that lists the backups cannot run: {why}", reason="listing_failed")
    return None, why


def _check_exit(ended: ReadOnlyManifest) -> None:
    """Raises CommandError if the container failed, with the program's own error message if there is one."""
    if ended.get("exitCode") == 0:
        return
    message = ended.get("message") or ""
    try:
        outcome = JobOutcome.model_validate_json(message)
    except ValidationError:
        if ended.get("reason") == "OOMKilled":
            text = (
                "the Pod that lists the backups ran out of memory: use a longer prefix, or increase the Pod's memory "
                "limit with --overrides"
            )
        else:
            last = message.strip().rpartition("\n")[2]
            text = (
                f"the Pod that lists the backups exited with code {ended.get('exitCode')}: "
                f"{last or ended.get('reason')}"
            )
        raise CommandError(text, reason="listing_failed") from None
    if outcome.reason == "NotRestorable":
        raise CommandError(f"nothing was deleted or restored: {outcome.message}", reason="not_restorable")
    raise CommandError(f"the backup store cannot be listed: {outcome.message}", reason="storage_failed")
