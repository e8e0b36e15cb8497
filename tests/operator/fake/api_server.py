"""Implements the operator's Kubernetes client on a `Sim`: reads, server-side apply, preconditions and evictions.

Like a real API server, it enforces UIDs, resourceVersions, immutable fields and disruption budgets. The checkers in
tests/operator/oracles.py detect the requests that the operator must never make.
"""

from typing import TYPE_CHECKING, Any

from tests.operator import oracles
from tests.operator.fake.controllers import copied, refusal
from tests.operator.oracles import NAME

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.k8s.client import Filter, KubeError
from oarlock_operator.resources.admin_secret import TOKEN, tokens_in

if TYPE_CHECKING:
    from tests.operator.fake.cluster import Sim

ATOMIC = ("selector", "nodeSelector")  # maps that server-side apply replaces instead of merging
IMMUTABLE = ("volumeClaimTemplates", "serviceName", "selector", "podManagementPolicy")


def merge(live: Any, wanted: Any) -> Any:
    if isinstance(live, dict) and isinstance(wanted, dict):
        return {**live, **{k: merge(None if k in ATOMIC else live.get(k), value) for k, value in wanted.items()}}
    return copied(wanted)


def prune(live: Any, before: Any, wanted: Any) -> None:
    """Removes the fields that a field manager applied before and now omits, as server-side apply does."""
    if not (isinstance(live, dict) and isinstance(before, dict) and isinstance(wanted, dict)):
        return
    for key in before:
        if key not in wanted:
            if key not in ("uid", "resourceVersion"):
                live.pop(key, None)
        else:
            prune(live.get(key), before[key], wanted[key])


def field(manifest: Manifest, path: str) -> str:
    """Returns the value at a field selector's path, such as `a.b`, or an empty string if it is absent."""
    found: Any = manifest
    for key in path.split("."):
        found = found.get(key) if isinstance(found, dict) else None
    return "" if found is None else str(found)


def has_labels(manifest: Manifest, selector: str) -> bool:
    """Evaluates a label selector whose terms have the form `key` or `key=value`."""
    labels = manifest["metadata"].get("labels") or {}
    terms = (term.partition("=") for term in selector.split(",") if term)
    return all(labels.get(key) == value if sign else key in labels for key, sign, value in terms)


def within(namespace: str, manifest: Manifest) -> bool:
    """Returns whether the object is in the namespace.

    An object without a namespace matches every namespace. In this model, names are unique across namespaces.
    """
    return not namespace or manifest["metadata"].get("namespace", namespace) == namespace


class FakeKube:
    """Replaces the operator's Kubernetes client, and records its reads in `operator_view` for the checkers."""

    def __init__(self, sim: Sim, operator_view: oracles.OperatorView | None = None):
        self.sim = sim
        self.operator_view = operator_view or oracles.OperatorView()

    async def get(self, api: str, kind: str, namespace: str, name: str) -> Manifest | None:
        self.operator_view.record_lease(self.sim)
        await self.sim.before("get", kind, name)
        found = copied(self.sim.seen((kind, name)))
        found = found if found is not None and within(namespace, found) else None
        self.operator_view.saw((kind, name), found)
        return found

    async def list(
        self, api: str, kind: str, namespace: str, selector: str = "", fields: str = "", keep: Filter | None = None
    ) -> list[Manifest]:
        await self.sim.before("list", kind, "")
        found = [item for item in copied(self.sim.seen_all(kind)) if within(namespace, item)]
        found = [item for item in filter(keep, found) if has_labels(item, selector)]
        for part in filter(None, fields.split(",")):
            path, _, value = part.partition("=")
            found = [item for item in found if field(item, path) == value]
        if kind != "Pod" or selector:  # The operator uses a later list of all Pods only to find the users of a PVC.
            self.operator_view.saw_all(kind, found)
        return found

    async def apply(
        self,
        manifest: Manifest,
        *,
        manager: str = names.MANAGER,
        subresource: str = "",
        force: bool = True,
        dry_run: bool = False,
    ) -> Manifest:
        """Models server-side apply, which also removes the fields that this manager no longer applies."""
        sim, meta = self.sim, manifest["metadata"]
        key = (manifest["kind"], meta["name"])
        await sim.before("apply", *key)
        live = sim.objects.get(key)
        for precondition, status in (("uid", 422), ("resourceVersion", 409)):
            if precondition in meta and (live is None or live["metadata"][precondition] != meta[precondition]):
                raise KubeError(409 if live is None else status, f"{precondition} differs")
        if not force and live is not None and (*key, manager) not in sim.managed:
            raise KubeError(409, "conflict with another manager")
        if dry_run:
            return sim.admit(copied(manifest))
        oracles.check_apply(sim, self.operator_view, manifest, live, subresource)
        before = sim.managed.get((*key, manager), {})
        wanted = {k: v for k, v in manifest.items() if k not in (("metadata", "spec") if subresource else ("status",))}
        merged = merge(copied(live) or {}, wanted)
        prune(merged, before, manifest)
        if not subresource:
            sim.admit(merged)
        if live is not None:
            self._refuse(live, merged, subresource)
        merged.setdefault("metadata", {})["resourceVersion"] = live["metadata"]["resourceVersion"] if live else ""
        sim.managed[(*key, manager)] = copied(manifest)
        if merged != live:
            spec_changed = live is not None and merged.get("spec") != live.get("spec")
            generation = live["metadata"].get("generation", 1) + spec_changed if live else 1
            merged["metadata"]["generation"] = generation
            sim.put(merged)
        response = copied(merged)
        sim.effect(f"apply {'/'.join(key)}{f'/{subresource}' if subresource else ''}", write=True)
        sim.maybe_crash()
        return self._respond(response)

    def _refuse(self, live: Manifest, merged: Manifest, subresource: str) -> None:
        if live["kind"] != "StatefulSet" or subresource:
            return
        for field in IMMUTABLE:
            if live["spec"].get(field) != merged["spec"].get(field):
                raise KubeError(422, f"spec.{field}: Forbidden: updates to it are forbidden")

    async def create(self, manifest: Manifest, *, dry_run: bool = False) -> Manifest:
        key = (manifest["kind"], manifest["metadata"].get("name", ""))
        await self.sim.before("create", *key)
        if key[0] == "Pod" and (why := refusal(manifest["spec"])):
            raise KubeError(403, f'pods "{NAME}-x" is forbidden: {why}')
        made = self.sim.admit(copied(manifest))
        if dry_run:
            return made
        if key in self.sim.objects:
            raise KubeError(409, "exists")
        oracles.check_create(self.sim, self.operator_view, manifest)
        made["metadata"].setdefault("generation", 1)
        self.sim.put(made)
        if key[0] != "Lease":
            self.sim.effect(f"create {'/'.join(key)}", write=True)
            self.sim.maybe_crash()
        return self._respond(copied(made))

    async def replace(self, manifest: Manifest) -> Manifest:
        key = (manifest["kind"], manifest["metadata"]["name"])
        await self.sim.before("replace", *key)
        live, wanted = self.sim.objects.get(key), self.sim.admit(copied(manifest))
        version = wanted["metadata"].pop("resourceVersion")
        if live is not None and live["metadata"]["resourceVersion"] != version:
            raise KubeError(409, "resourceVersion differs")
        if live is None and key[0] == "Lease" and "uid" in wanted["metadata"]:
            raise KubeError(409, "uid differs")
        if live is not None:  # Otherwise, the update recreates a deleted Lease.
            wanted["metadata"]["uid"] = live["metadata"]["uid"]
        if key[0] != "Lease":
            oracles.check_create(self.sim, self.operator_view, wanted)
        made = self.sim.put(wanted)
        if key[0] != "Lease":
            self.sim.effect(f"replace {'/'.join(key)}", write=True)
            self.sim.maybe_crash()
        return self._respond(copied(made))

    async def merge(self, manifest: Manifest) -> Manifest:
        """Applies a merge patch to the labels and annotations of an object, and to the data of a Secret."""
        key = (manifest["kind"], manifest["metadata"]["name"])
        await self.sim.before("merge", *key)
        live = self.sim.objects.get(key)
        preconditions = {k: value for k, value in manifest["metadata"].items() if k in ("uid", "resourceVersion")}
        if live is None or not preconditions.items() <= live["metadata"].items():
            raise KubeError(404 if live is None else 409, "the object was deleted or changed")
        patched = copied(live)
        for target, patch in ((patched, manifest), (patched["metadata"], manifest["metadata"])):
            for part in patch.keys() & {"data", "labels", "annotations"}:
                target[part] = {
                    k: value for k, value in (target.get(part, {}) | patch[part]).items() if value is not None
                }
        live |= self.sim.admit(patched)
        self.sim.touch(live)
        self.sim.effect(f"merge {'/'.join(key)}", write=True)
        self.sim.maybe_crash()
        return self._respond(copied(live))

    async def delete(
        self, manifest: Manifest, *, unchanged: bool, orphan: bool = False, wait: bool = False, force: bool = False
    ) -> None:
        meta = manifest["metadata"]
        key = (manifest["kind"], meta["name"])
        await self.sim.before("delete", *key)
        live = self.sim.objects.get(key)
        if live is None:
            return
        same = live["metadata"]["uid"] == meta["uid"]
        if not same or (unchanged and live["metadata"]["resourceVersion"] != meta["resourceVersion"]):
            raise KubeError(409, "precondition")
        if force:
            oracles.check_forced_deletion(self.sim, self.operator_view, live)
        else:
            oracles.check_delete(self.sim, self.operator_view, live, orphan=orphan)
        self.sim.delete(key, orphan=orphan, force=force)
        self.sim.effect(f"{'force-' * force}delete {'/'.join(key)}", write=True)
        self.sim.maybe_crash()
        self._respond({})

    async def evict(self, manifest: Manifest) -> None:
        """Evicts the Pod if its UID matches. Raises KubeError 429 if the disruption budget forbids the eviction."""
        meta = manifest["metadata"]
        key = ("Pod", meta["name"])
        await self.sim.before("evict", *key)
        live = self.sim.objects.get(key)
        if live is None:
            return
        if live["metadata"]["uid"] != meta["uid"]:
            raise KubeError(409, "precondition: uid differs")
        oracles.check_eviction(self.sim, self.operator_view, live)
        self.sim.evict(meta["name"])
        self.sim.effect(f"evict {'/'.join(key)}", write=True)
        self.sim.maybe_crash()
        self._respond({})

    async def served(self, plural: str = names.PLURAL) -> bool:
        return True

    def _respond(self, response: Manifest) -> Manifest:
        """Returns the response, or raises KubeError if the test has asked to lose it."""
        if self.sim.lose_kube_response:
            self.sim.lose_kube_response = False
            raise KubeError(0, "the response was lost")
        return response


def token_of(sim: Sim) -> str:
    """Returns the current admin token from the cluster's Secret."""
    from tests.operator.fake.cluster import NAME

    return tokens_in(sim.objects.get(("Secret", names.admin_secret(NAME)))).get(TOKEN, "")
