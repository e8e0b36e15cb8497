"""Checks the state that Kubernetes reports for Pods, volumes and Nodes. Each check is pure and yields its findings."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from datetime import datetime

from oarlock_kubectl.doctor.finding import Finding, on
from oarlock_kubectl.observed_state import ObservedCluster, is_ready, why_absent
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.label_selectors import selects

SKEW_SECONDS = 30.0  # A Node renews its Lease every 10 s.
_IMAGE = ("ErrImagePull", "ImagePullBackOff", "InvalidImageName", "ErrImageNeverPull")


def pods(seen: ObservedCluster) -> Iterator[Finding]:
    """Reports each Pod that is not running, with the reason that Kubernetes gives."""
    if "pods" in seen.denied:
        return
    for name in seen.places():
        pod = seen.pod(name)
        why = why_absent(pod)
        number = names.ordinal_of_pod(seen.name, name)
        if not why or (pod is None and (number is None or number >= seen.replicas)):
            continue
        if why.startswith(_IMAGE):
            image = next((one["image"] for one in (pod or {})["spec"]["containers"]), "")
            rollout = seen.status.rollout
            patch = json.dumps({"spec": {"image": rollout.good_image}}) if rollout and rollout.good_image else ""
            back = f"patch raft/{seen.name} --type=merge -p {shlex.quote(patch)}"
            mend = on(seen, back if patch else f"edit raft/{seen.name}")
            yield Finding(
                "ImageNotPulled",
                f"{name} cannot pull {image}.",
                why,
                (mend,),
                "docs/reference/conditions.md#progressing",
            )
            continue
        if pod is None:
            claim = seen.claim(name)
            if claim is not None and claim["metadata"].get("deletionTimestamp"):
                continue  # The `claims` check reports the cause.
            look = on(seen, f"describe statefulset {seen.name}")
            yield Finding(
                "PodNotRunning", f"{name} is missing.", why, (look,), "docs/reference/conditions.md#progressing"
            )
            continue
        if pod.get("status", {}).get("reason") == "Evicted":
            mend = on(seen, f"delete pod {name}")
            yield Finding(
                "PodEvicted", f"{name} was evicted.", why, (mend,), "docs/reference/conditions.md#progressing"
            )
            continue
        look = on(seen, f"logs {name} --previous" if why.startswith("CrashLoopBackOff") else f"describe pod {name}")
        yield Finding(
            "PodNotRunning", f"{name} is not running.", why, (look,), "docs/reference/conditions.md#progressing"
        )


def claims(seen: ObservedCluster) -> Iterator[Finding]:
    """Reports PVCs that are being deleted or that have no volume."""
    for claim in seen.claims:
        meta, phase = claim["metadata"], claim.get("status", {}).get("phase")
        name = meta["name"]
        if meta.get("deletionTimestamp"):
            holders = ", ".join(meta.get("finalizers") or ("none",))
            pod = name.removeprefix("data-")
            user = f"The Pod {pod} still uses it. " if seen.pod(pod) is not None else ""
            yield Finding(
                "VolumeTerminating",
                f"The PVC {name} is being deleted, so its member will lose its data.",
                f"{user}Remaining finalizers: {holders}. The operator replaces the member once the other members can "
                "continue without it.",
                (on(seen, f"describe pvc {name}"),),
                "docs/guides/troubleshooting.md#lost-disks-and-volumes",
            )
        elif phase in ("Pending", "Lost"):
            why = (
                f"The PVC is {phase}, because its storage class has not provisioned a volume"
                if phase == "Pending"
                else "Its PersistentVolume is gone"
            )
            look = on(seen, f"describe pvc {name}")
            yield Finding(
                "VolumeMissing",
                f"The PVC {name} has no volume.",
                f"{why}.",
                (look,),
                "docs/guides/troubleshooting.md#lost-disks-and-volumes",
            )


def drains(seen: ObservedCluster) -> Iterator[Finding]:
    """Reports PodDisruptionBudgets that block evictions, and therefore `kubectl drain`."""
    covering = [one for one in seen.budgets if any(_covers(one, pod) for pod in seen.pods)]
    if len(covering) > 1:
        others = " ".join(one["metadata"]["name"] for one in covering if one["metadata"]["name"] != seen.name)
        yield Finding(
            "EvictionBlocked",
            "The cluster's Pods cannot be evicted, so Node drains and rolling updates are blocked.",
            "Kubernetes does not evict a Pod that matches more than one PodDisruptionBudget. In addition to "
            f"{seen.name}, the Pods match these budgets: {others}.",
            (on(seen, f"delete pdb {others}"),),
            "docs/reference/conditions.md#progressing",
        )
        return
    if not covering or covering[0].get("status", {}).get("disruptionsAllowed"):
        return
    cordoned = {one["metadata"]["name"] for one in seen.around.nodes if one["spec"].get("unschedulable")}
    for pod in seen.pods:
        name, node = pod["metadata"]["name"], pod["spec"].get("nodeName")
        if node in cordoned:
            away = [one for one in seen.places() if one != name and not is_ready(seen.pod(one))]
            yield Finding(
                "EvictionBlocked",
                f"{name} cannot be evicted from Node {node}, which is being drained.",
                "The other Pods must be Ready first. Waiting for: "
                f"{', '.join(away) or 'Kubernetes to update the PodDisruptionBudget'}.",
                tuple(on(seen, f"describe pod {one}") for one in away) or (f"kubectl uncordon {node}",),
                "docs/reference/conditions.md#progressing",
            )


def _covers(budget: ReadOnlyManifest, pod: ReadOnlyManifest) -> bool:
    return selects(budget["spec"].get("selector"), pod["metadata"].get("labels") or {})


def clocks(seen: ObservedCluster) -> Iterator[Finding]:
    """Reports clock skew between Nodes.

    The check compares the Nodes' Leases, because each Ready Node writes its own time to its Lease every 10 seconds.
    """
    used = {one["spec"].get("nodeName") for one in seen.pods}
    ready = {one["metadata"]["name"] for one in seen.around.nodes if is_ready(one)} & used
    told = {
        one["metadata"]["name"]: datetime.fromisoformat(one["spec"]["renewTime"])
        for one in seen.around.heartbeats
        if one["metadata"]["name"] in ready and one["spec"].get("renewTime")
    }
    if len(told) < 2:
        return
    first, last = min(told, key=lambda node: told[node]), max(told, key=lambda node: told[node])
    apart = (told[last] - told[first]).total_seconds()
    if apart > SKEW_SECONDS:
        yield Finding(
            "ClocksDiffer",
            f"The clocks of Nodes {first} and {last} differ by {apart:.0f} s.",
            "Elections and leases do not depend on synchronized clocks, but certificates, expiring tokens and log "
            "timestamps do.",
            (f"kubectl debug node/{first} -it --image=busybox -- date -u",),
            "docs/guides/troubleshooting.md#clock-skew",
        )
