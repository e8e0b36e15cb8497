"""Reports a zone whose failure would end the quorum, if the members could avoid that. This module is pure."""

import json
import shlex
from collections.abc import Iterator

from oarlock.cluster.quorum_size import quorum
from oarlock.wire.health_rules import examine_storage
from oarlock_kubectl.doctor.finding import Finding, format_kubectl
from oarlock_kubectl.observed_state import ObservedCluster, is_ready
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.label_selectors import selects
from oarlock_operator.resources.placement import PREFERRED, ZONE, build_spreading_terms

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"


def check_zones(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports a zone that holds a majority of three or more voters, although they could run in three zones."""
    voters, nodes = observed.voters(), observed.surroundings.nodes
    zones = {node["metadata"]["name"]: _labels(node).get(ZONE) for node in nodes}
    by_zone: dict[str, list[ReadOnlyManifest]] = {}
    for pod in filter(None, (observed.pod(names.member_name(voter)) for voter in sorted(voters))):
        if zone := zones.get(pod["spec"].get("nodeName")):
            by_zone.setdefault(zone, []).append(pod)
    for zone, pods in by_zone.items():
        if len(voters) < 3 or len(pods) < quorum(len(voters)):
            continue
        spec = pods[0]["spec"]
        usable = {node["metadata"]["name"] for node in nodes if _can_run(spec, node)}
        available = {*by_zone, *filter(None, map(zones.get, usable))}
        is_deliberate = any(term["topologyKey"] == ZONE for term in _rules(spec, "podAffinity").get(REQUIRED, ()))
        if len(available) >= 3 and not is_deliberate:
            pod_names = [pod["metadata"]["name"] for pod in pods]
            targets = {other for other in available if len(by_zone.get(other, ())) + 1 < quorum(len(voters))}
            # The scheduler prefers a Node without a member even to a different zone.
            if any(zones[node] in targets for node in usable - {pod["spec"].get("nodeName") for pod in observed.pods}):
                remedy, commands = _suggest_move(observed, pod_names, spec)
            else:
                remedy = (
                    f"Each member needs its own Node. Add one in {' or '.join(sorted(targets))}, and run doctor again."
                )
                commands = (f"kubectl get nodes -L {ZONE}",)
            yield Finding(
                "SharedZone",
                f"Zone {zone} holds {len(pods)} of {len(voters)} voters, so its failure would end the quorum.",
                f"{', '.join(pod_names)} run there, but these zones are available: {', '.join(sorted(available))}.",
                commands,
                "docs/run/kubernetes-tasks.md#move-a-member-to-another-zone",
                remedy,
            )


def _suggest_move(observed: ObservedCluster, pods: list[str], spec: ReadOnlyManifest) -> tuple[str, tuple[str, ...]]:
    """Returns the next step. Each step gets its own report, so that no volume is deleted on outdated advice."""
    cluster = f"raft/{observed.name}"
    wait = format_kubectl(observed, f"wait {cluster} --for=condition=Reconciling=False --timeout=30m")
    if observed.leader is None or not _is_settled(observed):
        return "Run doctor again when all members and their Nodes are healthy, and the operator is idle.", (wait,)
    terms = _rules(spec, "podAntiAffinity").get(PREFERRED, [])
    spreading = [*(term["podAffinityTerm"] for term in terms), *spec.get("topologySpreadConstraints", ())]
    labels = _labels(observed.pod(pods[0]) or {"metadata": {}})
    if not any(rule["topologyKey"] == ZONE and selects(rule.get("labelSelector"), labels) for rule in spreading):
        affinity = {"podAntiAffinity": {PREFERRED: [*terms, *build_spreading_terms(observed.name)]}}
        patch = shlex.quote(json.dumps({"spec": {"pod": {"affinity": affinity}}}, separators=(",", ":")))
        return (
            "First let the members prefer different zones, which starts a rolling update. If Helm or Git manages the "
            "cluster, make the change there. Then run doctor again.",
            (format_kubectl(observed, f"patch {cluster} --type=merge -p {patch}"), wait),
        )
    follower = max(pod for pod in pods if pod != names.member_name(observed.leader.node_id))
    return (
        f"A volume usually ties its member to a zone, so replace the volume of {follower}. The new member copies the "
        "data from the others. It needs free capacity in another zone, and a StorageClass with WaitForFirstConsumer.",
        (format_kubectl(observed, f"delete pvc data-{follower}"),),
    )


def _is_settled(observed: ObservedCluster) -> bool:
    """Returns True if the cluster can spare one member's data, and the operator would replace that member now."""
    progressing = observed.condition("Progressing")
    nodes = {node["metadata"]["name"] for node in observed.surroundings.nodes if _is_schedulable(node)}
    return (
        observed.managed
        and all(pod["spec"].get("nodeName") in nodes for pod in observed.pods)
        and not any(any(examine_storage(status)) for status in observed.statuses.values())
        and not any(peer.diverged for status in observed.statuses.values() for peer in status.peers.values())
        and progressing is not None
        and progressing.reason == "Idle"
        and progressing.observed_generation >= observed.cluster["metadata"].get("generation", 0)
        and not any("deletionTimestamp" in item["metadata"] for item in (*observed.claims, *observed.pods))
        and len(observed.standings.working) == len(observed.pods)
    )


def _is_schedulable(node: ReadOnlyManifest) -> bool:
    return is_ready(node) and not node["spec"].get("unschedulable")


def _can_run(spec: ReadOnlyManifest, node: ReadOnlyManifest) -> bool:
    """Returns True if the Node's state, labels and taints admit a Pod with this spec. Free capacity is not checked."""
    labels, fields = _labels(node), {"metadata.name": node["metadata"]["name"]}
    terms = _rules(spec, "nodeAffinity").get(REQUIRED, {}).get("nodeSelectorTerms", [{}])
    taints = [taint for taint in node["spec"].get("taints", ()) if taint["effect"] != "PreferNoSchedule"]
    return (
        _is_schedulable(node)
        and selects({"matchLabels": spec.get("nodeSelector")}, labels)
        and any(
            selects(term, labels) and selects({"matchExpressions": term.get("matchFields")}, fields) for term in terms
        )
        and all(any(_tolerates(toleration, taint) for toleration in spec.get("tolerations", ())) for taint in taints)
    )


def _tolerates(toleration: ReadOnlyManifest, taint: ReadOnlyManifest) -> bool:
    has_value = toleration.get("operator") == "Exists" or toleration.get("value", "") == taint.get("value", "")
    return has_value and all(toleration.get(field) in (None, "", taint[field]) for field in ("key", "effect"))


def _rules(spec: ReadOnlyManifest, kind: str) -> ReadOnlyManifest:
    return spec.get("affinity", {}).get(kind) or {}


def _labels(manifest: ReadOnlyManifest) -> dict[str, str]:
    return manifest["metadata"].get("labels") or {}
