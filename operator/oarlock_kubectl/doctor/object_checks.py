"""Checks the state that Kubernetes reports for Pods, volumes and Nodes. Each check is pure and yields its findings."""

from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime

from oarlock.cluster import problems
from oarlock_kubectl.doctor.finding import Finding, finding_for, format_kubectl
from oarlock_kubectl.doctor.remedies import (
    suggest_more_memory,
    suggest_pod_deletion,
    suggest_replacement,
    suggest_revert,
    suggest_transfer,
)
from oarlock_kubectl.observed_state import ObservedCluster, explain_pod_absence, is_ready
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.state.pod_status import (
    IMAGE_ERRORS,
    Crash,
    blames_volume,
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
        if pod is not None and suggest_pod_deletion(pod, observed.now):
            continue  # `check_terminating_pods` reports it.
        if not why or (pod is None and (number is None or number >= observed.replicas)):
            continue
        if why.startswith(IMAGE_ERRORS):
            image = find_member_container(pod or {}).get("image", "")
            running = {find_member_container(other).get("image") for other in observed.pods if is_ready(other)}
            fixes = (
                (
                    format_kubectl(observed, f"describe pod {name}"),
                    *suggest_replacement(observed, name, is_node_faulty=True),
                )
                if image in running
                else (suggest_revert(observed),)
            )
            yield finding_for(problems.IMAGE_NOT_PULLED, f"{name} cannot pull {image}.", why, *fixes)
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
            (inspect_command, *_suggest_placement(observed, pod)),
            "docs/reference/conditions.md#progressing",
        )


def _suggest_placement(observed: ObservedCluster, pod: ReadOnlyManifest) -> Iterator[str]:
    """Suggests how a Pod that finds no Node can get one. A new volume helps only if the old one ties the Pod down."""
    name, obstacle = pod["metadata"]["name"], find_scheduling_obstacle(pod.get("status", {}))
    if obstacle is None:
        return
    if cordoned := [
        node["metadata"]["name"] for node in observed.surroundings.nodes if node["spec"].get("unschedulable")
    ]:
        yield f"kubectl uncordon {' '.join(cordoned)}  # only the Nodes whose maintenance is over"
    if "volumeName" not in (observed.claim(name) or {}).get("spec", {}) or not blames_volume(obstacle.message):
        return
    yield from suggest_replacement(observed, name)
    if observed.standings.spare >= 0 and name not in map(names.member_name, observed.standings.members):
        yield format_kubectl(observed, f"delete pvc data-{name} --wait=false  # only if you need none of its old data")


def check_terminating_pods(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports each Pod that cannot terminate. Such a Pod must stay while it keeps a member's PVC from being deleted."""
    members = {member.node_id for member in observed.status.members} | observed.standings.members.keys()
    for pod in observed.pods:
        name, deletion = pod["metadata"]["name"], suggest_pod_deletion(pod, observed.now)
        claim = (observed.claim(name) or {}).get("metadata", {})
        is_held = "deletionTimestamp" in claim and name in map(names.member_name, members)
        if deletion is not None and not is_held:
            why = "Its grace period is over. The usual causes are a Node that is off, a hung volume and a finalizer."
            commands = [
                format_kubectl(observed, f"describe pod {name}"),
                f"{deletion.command}  # only if {deletion.precondition}",
            ]
            if not _find_unready_node(observed, pod) and not pod["metadata"].get("finalizers"):  # The disk may hang.
                commands += suggest_replacement(observed, name)
            section = "docs/runbook.md#a-pod-cannot-terminate"
            yield Finding("PodNotRunning", f"{name} cannot terminate.", why, tuple(commands), section)


def check_nodes(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports each member whose Node is not ready. No command that needs the Node's kubelet is suggested."""
    for pod in observed.pods:
        name = pod["metadata"]["name"]
        if not (node := _find_node_if_unready(observed, pod)):
            continue
        what, describe = f"Node {node}, which runs {name}, is not ready.", f"kubectl describe node {node}"
        if name not in observed.statuses:
            delete = f"kubectl delete node {node}  # only if it is permanently off"
            fixes = (*suggest_replacement(observed, name), delete)
            yield finding_for(problems.NODE_NOT_READY, what, problems.NODE_NOT_READY.cause, describe, *fixes)
            continue
        why = "The member still responds, but the Service sends it no clients, and Kubernetes will evict its Pod."
        transfer = suggest_transfer(observed) if observed.statuses[name] is observed.leader else ()
        remedy = "Restore the Node's kubelet or its access to the API server. Do not force-delete the Pod or the Node."
        yield replace(finding_for(problems.NODE_NOT_READY, what, why, describe, *transfer), remedy=remedy)


def check_crashes(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports each member that has crashed recently, even if its container is running again."""
    for pod in observed.pods:
        name, crash = pod["metadata"]["name"], _find_recent_crash(observed, pod)
        if crash is None or _find_unready_node(observed, pod):
            continue
        why = f"Its container ended with {crash.description}, and has exited {max(crash.restarts, 1)} times in total."
        fixes = suggest_replacement(observed, name) if crash.has_disk_failed else ()
        if crash.problem in (problems.OUT_OF_MEMORY, problems.NODE_OUT_OF_MEMORY):
            limit = crash.memory_limit
            what = f"{name} ran out of memory{f' with a limit of {limit}' if limit else ', although it has no limit'}."
            yield finding_for(crash.problem, what, why, suggest_more_memory(observed, pod))
        elif crash.is_from_signal:
            what = f"{name} was {'stopped' if crash.is_clean else 'killed'}."
            yield finding_for(crash.problem, what, why, format_kubectl(observed, f"describe pod {name}"), *fixes)
        else:
            logs = format_kubectl(observed, f"logs {name} --previous")
            yield finding_for(crash.problem, f"{name} has crashed.", why, logs, *fixes)


def explain_deeper_cause(observed: ObservedCluster, pod: ReadOnlyManifest | None) -> str:
    """Returns a clause about the Node or the crash that explains a failed request to this Pod, or an empty string."""
    if node := _find_unready_node(observed, pod):
        return f"its Node {node} is not ready"
    crash = _find_recent_crash(observed, pod)
    return crash.clause if crash is not None else ""


def _find_unready_node(observed: ObservedCluster, pod: ReadOnlyManifest | None) -> str:
    """Returns the Pod's Node if that is not ready, and thereby explains why the member does not respond."""
    return "" if pod is None or pod["metadata"]["name"] in observed.statuses else _find_node_if_unready(observed, pod)


def _find_node_if_unready(observed: ObservedCluster, pod: ReadOnlyManifest) -> str:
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
                problems.VOLUME_MISSING.on_kubernetes if phase == "Pending" else "",
            )


def _waits_for_its_pod(observed: ObservedCluster, claim: ReadOnlyManifest) -> bool:
    """Returns whether the PVC's Pod cannot be scheduled for another reason. A volume may be created only afterward."""
    pod = observed.pod(claim["metadata"]["name"].removeprefix("data-"))
    obstacle = find_scheduling_obstacle((pod or {}).get("status", {}))
    return obstacle is not None and not blames_volume(obstacle.message)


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
