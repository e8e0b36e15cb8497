"""Models a namespace for the backup controller: the API server, the backup Jobs and the backup store.

A Job's outcome is random. It succeeds, fails, is killed partway, or loses its termination message.
"""

import json
import random
from datetime import UTC, datetime, timedelta
from typing import Any

from tests.operator.fake.api_server import has_labels

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.backups.job_protocol import (
    NOT_OWNER,
    ORDER_VARIABLE,
    BackupManifest,
    JobOrder,
    JobOutcome,
    JobProgress,
    RestoreResult,
)
from oarlock_operator.backups.reconcile import BackupReconciler
from oarlock_operator.k8s.client import Filter, KubeError
from oarlock_operator.metrics import Metrics

NAMESPACE = "default"
Key = tuple[str, str]


def copied(manifest: Any) -> Any:
    return json.loads(json.dumps(manifest)) if manifest is not None else None


class BackupViolation(AssertionError):
    """The operator violated an invariant of backups."""


class Crash(BaseException):
    """Simulates a crash of the operator."""


class BackupSim:
    """Replaces the Kubernetes client and runs the Jobs. `fault_rate` controls how often Jobs and requests fail."""

    def __init__(self, seed: int = 0, *, fault_rate: float = 0.0, namespace: str = NAMESPACE):
        self.rng, self.fault_rate = random.Random(seed), fault_rate
        self.now = datetime(2026, 3, 28, 12, tzinfo=UTC)
        self.objects: dict[Key, Manifest] = {}
        self.stored: dict[str, set[str]] = {}  # names of files, by directory
        self.manifests: dict[str, BackupManifest] = {}  # by directory
        self.namespace, self.cluster_id = namespace, "c"
        self.unavailable = ""  # the reason of the clusters' condition Available, if that is False
        self.storage_error = ""  # every Job fails with it
        self.unchecked: str = ""  # why the Jobs cannot check new backups
        self.created: set[str] = set()  # names of all RaftBackups that a schedule ever made
        self.removed: set[str] = set()  # UIDs of the RaftBackups whose stored data was deleted
        self.ended: dict[str, datetime] = {}  # when each Job finished, by UID
        self.metrics = Metrics()
        self.restore_requests: list[str] = []  # the bootstrap request IDs of the restore Jobs
        self.terminating = False  # whether the namespace is being deleted
        self.crash_in: int | None = None
        self.counter = 0

    def reconciler(self) -> BackupReconciler:
        """Returns the reconciler of a newly started operator."""

        async def ask(ip: str) -> JobProgress | None:
            return JobProgress(transferred_bytes=5, size_bytes=10) if ip else None

        return BackupReconciler(
            self.namespace,
            kube=self,
            image="operator:1",
            metrics=self.metrics,
            wall=lambda: self.now,
            fetch_progress=ask,
        )

    # ---- user actions

    def put(self, kind: str, name: str, spec: Manifest, api: str = names.API_VERSION, **meta: Any) -> Manifest:
        self.counter += 1
        made: Manifest = {
            "apiVersion": api,
            "kind": kind,
            "metadata": {
                "name": name,
                "namespace": self.namespace,
                "uid": f"{self.counter:08x}-uid",
                "resourceVersion": str(self.counter),
                "generation": 1,
                "creationTimestamp": self.now.strftime("%Y-%m-%dT%H:%M:%SZ"),
                **meta,
            },
            "spec": spec,
        }
        self.objects[kind, name] = made
        return made

    def add_cluster(self, name: str = "demo") -> None:
        self.put(names.KIND, name, {"replicas": 1})
        labels = {names.CLUSTER_LABEL: name}
        pod = self.put("Pod", f"{name}-0", {}, "v1", labels=labels)
        pod["status"] = {"phase": "Running", "podIP": "10.0.0.1"}

    def remove(self, key: Key) -> None:
        """Deletes an object and its dependents, or marks the object as terminating if it has finalizers."""
        live = self.objects[key]
        if live["metadata"].get("finalizers"):
            live["metadata"].setdefault("deletionTimestamp", "2026-01-01T00:00:00Z")
            return
        del self.objects[key]
        uid = live["metadata"]["uid"]
        for other, child in list(self.objects.items()):
            if any(owner["uid"] == uid for owner in child["metadata"].get("ownerReferences", [])):
                self.remove(other)

    def of(self, kind: str) -> list[Manifest]:
        return [item for (of, _), item in sorted(self.objects.items()) if of == kind]

    def condition(self, backup: str, type_: str = "Succeeded") -> Manifest:
        status = self.objects[names.BACKUP_KIND, backup].get("status", {})
        return next((one for one in status.get("conditions", []) if one["type"] == type_), {})

    # ---- Jobs

    def work(self) -> None:
        """Gives each pending Job a chance to run, and removes the deleted and expired Jobs."""
        for job in self.of("Job"):
            meta = job["metadata"]
            if "deletionTimestamp" in meta:
                meta.pop("finalizers", None)
                self.remove(("Job", meta["name"]))
            elif "conditions" in job.get("status", {}):
                if self.now > self.ended[meta["uid"]] + timedelta(minutes=10):
                    self.remove(("Job", meta["name"]))
            elif self.rng.random() < 0.7:
                self._run(job)

    def _run(self, job: Manifest) -> None:
        container = job["spec"]["template"]["spec"]["containers"][0]
        order = JobOrder.model_validate_json(next(e["value"] for e in container["env"] if e["name"] == ORDER_VARIABLE))
        if order.beginning is not None:
            self.restore_requests.append(order.beginning.request_id)
            restored = RestoreResult(revision=2**40, keys=3, content_hash="a")
            return self._end(job, JobOutcome(location="here", restored=restored), failed=False)
        if self.storage_error:
            return self._end(job, JobOutcome(reason="StorageFailed", message=self.storage_error), failed=True)
        if order.action == "find":
            return self._end(job, self._find(order), failed=False)
        if order.action == "take" and self.unavailable:
            return self._end(job, JobOutcome(reason="NoMember", message="no member answers"), failed=True)
        files = self.stored.setdefault(order.directory, set())
        if "manifest" in files and self.manifests[order.directory].owned_by != order.owned_by:
            return self._end(job, JobOutcome(reason=NOT_OWNER, message="it was left unchanged"), failed=True)
        owner = order.uid
        both = {
            one["metadata"]["name"]
            for one in self.of("Job")
            if [other["uid"] for other in one["metadata"].get("ownerReferences", ())] == [owner]
            and not one["metadata"]["name"].endswith("-find")
        }
        if len(both) > 1:
            raise BackupViolation(
                f"the operator takes and deletes the same backup concurrently, with the Jobs {sorted(both)}"
            )
        if order.action == "delete":
            if self.rng.random() < self.fault_rate:
                return self._end(job, None, failed=True)
            files.clear()
            self.removed.add(owner)
            return self._end(job, JobOutcome(location=order.directory), failed=False)
        if owner in self.removed:
            raise BackupViolation(f"the operator takes the backup {order.backup} again after its data was deleted")
        if "manifest" not in files:
            files.clear()
            files.add("data")
            if self.rng.random() < self.fault_rate:
                outcome = JobOutcome(reason="StorageFailed", message="it is full") if self.rng.random() < 0.5 else None
                return self._end(job, outcome, failed=True)
            files.add("manifest")
        taken = BackupManifest(
            unchecked=self.unchecked,
            backup=order.backup,
            uid=order.uid,
            cluster=order.cluster,
            file="data",
            size_bytes=10,
            sha256="a",
            index=7,
            term=1,
            cluster_id=self.cluster_id,
            version="1",
            source="s",
            taken_at=self.now.strftime("%Y-%m-%dT%H:%M:%SZ"),
            owner=order.owner,
            kubernetes=order.kubernetes,
        )
        taken = self.manifests.setdefault(order.directory, taken)
        lost = self.rng.random() < self.fault_rate
        return self._end(job, None if lost else JobOutcome(location=order.directory, taken=taken), failed=False)

    def _find(self, order: JobOrder) -> JobOutcome:
        complete = {name: self.manifests[name] for name, files in sorted(self.stored.items()) if "manifest" in files}
        found = [name for name in complete if name == order.directory]
        if not order.directory:
            found = [name for name, taken in complete.items() if taken.owned_by == order.owned_by]
        if not found and not order.directory and order.any_namespace:
            found = [
                name for name, taken in complete.items() if taken.backup.endswith(f"/{order.backup.split('/')[1]}")
            ]
        if not found:
            return JobOutcome(location=order.directory or "the store", not_found=True)
        return JobOutcome(location=found[-1], directory=found[-1], taken=complete[found[-1]])

    def _end(self, job: Manifest, outcome: JobOutcome | None, *, failed: bool) -> None:
        meta = job["metadata"]
        job["status"] = {"conditions": [{"type": "Failed" if failed else "Complete", "status": "True"}]}
        self.ended[meta["uid"]] = self.now
        if outcome is not None:
            owner = {"kind": "Job", "uid": meta["uid"]}
            pod = self.put("Pod", f"{meta['name']}-x", {}, "v1", labels=meta["labels"], ownerReferences=[owner])
            ended = {"exitCode": int(failed), "message": outcome.model_dump_json(exclude_defaults=True)}
            state = {"containerStatuses": [{"name": "backup", "state": {"terminated": ended}}]}
            pod["status"] = {"phase": "Failed" if failed else "Succeeded", **state}

    # ---- the Kubernetes client

    async def get(self, api: str, kind: str, namespace: str, name: str) -> Manifest | None:
        return copied(self.objects.get((kind, name)))

    async def list(
        self, api: str, kind: str, namespace: str, selector: str = "", fields: str = "", keep: Filter | None = None
    ) -> list[Manifest]:
        assert selector or keep or kind not in ("Pod", "Job", "PersistentVolumeClaim"), "unrelated objects are loaded"
        found = [item for item in filter(keep, copied(self.of(kind))) if has_labels(item, selector)]
        for cluster in found if kind == names.KIND else ():  # The cluster's reconciler would set this condition.
            condition = {
                "status": str(not self.unavailable),
                "reason": self.unavailable or "QuorumHealthy",
                "message": "",
            }
            condition |= {"type": "Available", "lastTransitionTime": "2026-01-01T00:00:00Z"}
            cluster.setdefault("status", {})["conditions"] = [{**condition, "observedGeneration": 1}]
        uid = fields.removeprefix("involvedObject.uid=")
        return [one for one in found if not uid or one["involvedObject"]["uid"] == uid]

    async def create(self, manifest: Manifest, *, dry_run: bool = False) -> Manifest:
        if dry_run:
            return copied(manifest)
        self._before()
        kind, meta = manifest["kind"], manifest["metadata"]
        if self.terminating:
            raise KubeError(403, "unable to create new content in namespace default because it is being terminated")
        if (kind, meta["name"]) in self.objects:
            raise KubeError(409, "exists")
        if kind == names.BACKUP_KIND and names.SCHEDULE_LABEL in meta["labels"]:
            if meta["name"] in self.created:
                raise BackupViolation(f"the operator creates the scheduled backup {meta['name']} a second time")
            self.created.add(meta["name"])
        extra = {key: value for key, value in meta.items() if key not in ("name", "namespace")}
        made = self.put(kind, meta["name"], {}, manifest["apiVersion"], **copied(extra))
        made |= {key: copied(value) for key, value in manifest.items() if key != "metadata"}
        return self._after(made)

    async def apply(
        self, manifest: Manifest, *, manager: str = names.MANAGER, subresource: str = "", force: bool = True
    ) -> Manifest:
        self._before()
        meta = manifest["metadata"]
        live = self.objects.get((manifest["kind"], meta["name"]))
        if live is None or live["metadata"]["uid"] != meta["uid"]:
            raise KubeError(409, "uid differs")
        if subresource:
            kept = live.get("status", {}) if manifest["kind"] == names.KIND else {}
            if manager == names.SCHEDULES_MANAGER:
                kept.pop("failingSchedules", None)
            if manager == names.LAST_BACKUP_MANAGER:
                kept.pop("lastBackup", None)
            live["status"] = {**kept, **copied(manifest["status"])}
            return self._after(live)
        live["metadata"]["finalizers"] = list(meta.get("finalizers", []))
        live["metadata"]["annotations"] = {
            **{k: v for k, v in live["metadata"].get("annotations", {}).items() if k != names.EXPIRED_ANNOTATION},
            **meta.get("annotations", {}),
        }
        if manifest["kind"] == "PersistentVolumeClaim":
            live["metadata"]["ownerReferences"] = copied(meta.get("ownerReferences", []))
        if "deletionTimestamp" in live["metadata"] and not live["metadata"]["finalizers"]:
            self.remove((manifest["kind"], meta["name"]))
        return self._after(live)

    async def merge(self, manifest: Manifest) -> Manifest:
        """Only annotations are merged here."""
        self._before()
        meta = manifest["metadata"]
        live = self.objects.get((manifest["kind"], meta["name"]))
        if live is None or live["metadata"]["uid"] != meta["uid"]:
            raise KubeError(409, "uid differs")
        merged = live["metadata"].get("annotations", {}) | meta.get("annotations", {})
        live["metadata"]["annotations"] = {key: value for key, value in merged.items() if value is not None}
        return self._after(live)

    async def replace(self, manifest: Manifest) -> Manifest:
        raise NotImplementedError

    async def delete(self, manifest: Manifest, *, unchanged: bool, orphan: bool = False, wait: bool = False) -> None:
        self._before()
        key = (manifest["kind"], manifest["metadata"]["name"])
        live = self.objects.get(key)
        if live is None:
            return
        if live["metadata"]["uid"] != manifest["metadata"]["uid"]:
            raise KubeError(409, "uid differs")
        if key[0] == names.BACKUP_KIND:
            self._check_deletion(live)
        if wait:
            live["metadata"]["finalizers"] = ["foregroundDeletion"]
        self.remove(key)
        self._after(live)

    async def evict(self, manifest: Manifest) -> None:
        raise NotImplementedError

    async def served(self, plural: str = names.PLURAL) -> bool:
        return True

    def _check_deletion(self, live: Manifest) -> None:
        """Checks that the operator deletes neither a verified final backup nor a schedule's newest verified backup."""

        def verified(one: Manifest) -> bool:
            return any(
                c["status"] == "True" for c in one.get("status", {}).get("conditions", []) if c["type"] == "Succeeded"
            )

        def at(one: Manifest) -> str:
            return str(one["metadata"]["annotations"][names.SCHEDULED_ANNOTATION])

        schedule = live["metadata"]["labels"].get(names.SCHEDULE_LABEL)
        if schedule is None:
            if verified(live):
                raise BackupViolation(f"the operator deletes the final backup of a cluster: {live['metadata']['name']}")
            return
        same = [
            one
            for one in self.of(names.BACKUP_KIND)
            if one["metadata"].get("labels", {}).get(names.SCHEDULE_LABEL) == schedule and verified(one)
        ]
        if verified(live) and at(live) == max(map(at, same)):
            raise BackupViolation(f"the operator deletes the newest verified backup {live['metadata']['name']}")

    def _before(self) -> None:
        if self.rng.random() < self.fault_rate / 3:
            raise KubeError(0, "no response")

    def _after(self, response: Manifest) -> Manifest:
        if self.crash_in is not None:
            self.crash_in -= 1
            if self.crash_in <= 0:
                self.crash_in = None
                raise Crash
        if self.rng.random() < self.fault_rate / 3:
            raise KubeError(0, "the response was lost")
        return copied(response)
