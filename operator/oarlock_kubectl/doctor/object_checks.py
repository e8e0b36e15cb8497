"""Checks the state that Kubernetes reports for Pods, volumes and Nodes. Each check is pure and yields its findings."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from datetime import datetime

from oarlock.cluster import problems
from oarlock_kubectl.doctor.finding import Finding, finding_for, format_kubectl
from oarlock_kubectl.observed_state import ObservedCluster, explain_pod_absence, is_ready
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.state.pod_status import (
    IMAGE_ERRORS,
    Crash,
    find_member_container,
    find_member_crash,
    find_scheduling_obstacle,
)

SKEW_SECONDS = 30.0  # A Node renews its Lease every 10 s.


def check_pods(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports each Pod that is not running, with the reason that Kubernetes gives."""
    if "pods" in observed.denied:
        return
    for name in observed.list_pod_names():
        pod = observed.pod(name)
        why = explain_pod_absence(pod)
        number = names.ordinal_of_pod(observed.name, name)
        if _find_unready_node(observed, pod) or _find_recent_crash(observed, pod):
            continue  # `check_nodes` or `check_crashes` reports the cause.
        if not why or (pod is None and (number is None or number >= observed.replicas)):
            continue
        if why.startswith(IMAGE_ERRORS):
            image = find_member_container(pod or {}).get("image", "")
            rollout = observed.status.rollout
            patch = json.dumps({"spec": {"image": rollout.good_image}}) if rollout and rollout.good_image else ""
            rollback_command = f"patch raft/{observed.name} --type=merge -p {shlex.quote(patch)}"
            fix_command = format_kubectl(observed, rollback_command if patch else f"edit raft/{observed.name}")
            yield finding_for(problems.IMAGE_NOT_PULLED, f"{name} cannot pull {image}.", why, fix_command)
            continue
        if pod is None:
            claim = observed.claim(name)
            if claim is not None and claim["metadata"].get("deletionTimestamp"):
                continue  # The `claims` check reports the cause.
            inspect_command = format_kubectl(observed, f"describe statefulset {observed.name}")
            yield Finding(
                "PodNotRunning",
                f"{name} is missing.",
                why,
                (inspect_command,),
                "docs/reference/conditions.md#progressing",
            )
            continue
        if pod.get("status", {}).get("reason") == "Evicted":
            fix_command = format_kubectl(observed, f"delete pod {name}")
            yield Finding(
                "PodEvicted", f"{name} was evicted.", why, (fix_command,), "docs/reference/conditions.md#progressing"
            )
            continue
        inspect_command = format_kubectl(
            observed, f"logs {name} --previous" if why.startswith("CrashLoopBackOff") else f"describe pod {name}"
        )
        yield Finding(
            "PodNotRunning",
            f"{name} is not running.",
            why,
            (inspect_command,),
            "docs/reference/conditions.md#progressing",
        )


def check_nodes(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports each member whose Node is not ready. No command that needs the Node's kubelet is suggested."""
    for pod in observed.pods:
        name = pod["metadata"]["name"]
        if node := _find_unready_node(observed, pod):
            commands = (f"kubectl describe node {node}", f"kubectl delete node {node}  # only if it is permanently off")
            what = f"Node {node}, which runs {name}, is not ready."
            yield finding_for(problems.NODE_NOT_READY, what, problems.NODE_NOT_READY.cause, *commands)


def check_crashes(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports each member that has crashed recently, even if its container is running again."""
    for pod in observed.pods:
        name, crash = pod["metadata"]["name"], _find_recent_crash(observed, pod)
        if crash is None or _find_unready_node(observed, pod):
            continue
        why = f"Its container ended with {crash.description}, and has exited {max(crash.restarts, 1)} times in total."
        if crash.problem in (problems.OUT_OF_MEMORY, problems.NODE_OUT_OF_MEMORY):
            limit = crash.memory_limit
            what = f"{name} ran out of memory{f' with a limit of {limit}' if limit else ', although it has no limit'}."
            yield finding_for(crash.problem, what, why, format_kubectl(observed, f"edit raft/{observed.name}"))
        elif crash.is_from_signal:
            what = f"{name} was {'stopped' if crash.is_clean else 'killed'}."
            yield finding_for(crash.problem, what, why, format_kubectl(observed, f"describe pod {name}"))
        else:
            logs = format_kubectl(observed, f"logs {name} --previous")
            yield finding_for(crash.problem, f"{name} has crashed.", why, logs)


def explain_deeper_cause(observed: ObservedCluster, pod: ReadOnlyManifest | None) -> str:
    """Returns a clause about the Node or the crash that explains a failed request to this Pod, or an empty string."""
    if node := _find_unready_node(observed, pod):
        return f"its Node {node} is not ready"
    crash = _find_recent_crash(observed, pod)
    return crash.clause if crash is not None else ""


def _find_unready_node(observed: ObservedCluster, pod: ReadOnlyManifest | None) -> str:
    if pod is None or pod["metadata"]["name"] in observed.statuses:
        return ""
    unready = {node["metadata"]["name"] for node in observed.surroundings.nodes if not is_ready(node)}
    return str(node) if (node := pod["spec"].get("nodeName")) in unready else ""


def _find_recent_crash(observed: ObservedCluster, pod: ReadOnlyManifest | None) -> Crash | None:
    crash = find_member_crash(pod) if pod is not None else None
    return crash if crash is not None and crash.is_recent(observed.now.timestamp()) else None


def check_claims(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports PVCs that are being deleted or that have no volume."""
    for claim in observed.claims:
        meta, phase = claim["metadata"], claim.get("status", {}).get("phase")
        name = meta["name"]
        if meta.get("deletionTimestamp"):
            holders = ", ".join(meta.get("finalizers") or ("none",))
            pod = name.removeprefix("data-")
            user = f"The Pod {pod} still uses it. " if observed.pod(pod) is not None else ""
            yield Finding(
                "VolumeTerminating",
                f"The PVC {name} is being deleted, so its member will lose its data.",
                f"{user}Remaining finalizers: {holders}. The operator replaces the member once the other members can "
                "continue without it.",
                (format_kubectl(observed, f"describe pvc {name}"),),
                "docs/runbook.md#lost-disks-and-volumes",
            )
        elif phase == "Lost" or (phase == "Pending" and not _waits_for_its_pod(observed, claim)):
            why = (
                f"The PVC is {phase}, because its storage class has not provisioned a volume"
                if phase == "Pending"
                else "Its PersistentVolume is gone"
            )
            inspect_command = format_kubectl(observed, f"describe pvc {name}")
            yield Finding(
                "VolumeMissing",
                f"The PVC {name} has no volume.",
                f"{why}.",
                (inspect_command,),
                "docs/runbook.md#lost-disks-and-volumes",
            )


def _waits_for_its_pod(observed: ObservedCluster, claim: ReadOnlyManifest) -> bool:
    """Returns whether the PVC's Pod cannot be scheduled for another reason. A volume may be created only afterward."""
    pod = observed.pod(claim["metadata"]["name"].removeprefix("data-"))
    obstacle = find_scheduling_obstacle((pod or {}).get("status", {}))
    return obstacle is not None and not any(word in obstacle.message.lower() for word in ("volume", "storage"))


def check_clocks(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports clock skew between Nodes.

    The check compares the Nodes' Leases, because each Ready Node writes its own time to its Lease every 10 seconds.
    """
    used = {pod["spec"].get("nodeName") for pod in observed.pods}
    ready = {node["metadata"]["name"] for node in observed.surroundings.nodes if is_ready(node)} & used
    renew_times = {
        heartbeat["metadata"]["name"]: datetime.fromisoformat(heartbeat["spec"]["renewTime"])
        for heartbeat in observed.surroundings.heartbeats
        if heartbeat["metadata"]["name"] in ready and heartbeat["spec"].get("renewTime")
    }
    if len(renew_times) < 2:
        return
    first = min(renew_times, key=lambda node: renew_times[node])
    last = max(renew_times, key=lambda node: renew_times[node])
    skew_seconds = (renew_times[last] - renew_times[first]).total_seconds()
    if skew_seconds > SKEW_SECONDS:
        yield Finding(
            "ClocksDiffer",
            f"The clocks of Nodes {first} and {last} differ by {skew_seconds:.0f} s.",
            "Elections and leases do not depend on synchronized clocks, but certificates, expiring tokens and log "
            "timestamps do.",
            (f"kubectl debug node/{first} -it --image=busybox -- date -u",),
            "docs/runbook.md#clocks",
        )
