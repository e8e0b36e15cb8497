"""The conditions Available, Progressing and Degraded: one pure function each, a reason and a sentence."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial

from oarlock.wire.admin_models import State

from .. import names
from ..diagnosis import snapshots
from ..diagnosis.diagnose import ClusterHealth, Diagnosis, answers, blocked_claims, differing, holds_data
from ..diagnosis.pod_diagnostics import why_unreachable
from ..diagnosis.storage_class import differs, progress
from ..planner import action_descriptions, certificates, pod_templates
from ..planner.actions import Decision, KeepRights, TakeSnapshot, Wait
from ..planner.children import taken
from ..planner.rules import divergence, wait_for_detach
from ..planner.rules.volume_replacement import obstacle
from ..resources.pvc import growing, shrinks, too_small
from ..state.observed import ObservedState, Pod, Volume, quorum, voters_of

RECENT_SECONDS = 600.0
DUPLICATES = (
    "The members recently rejected a second process that uses the id of {}. It probably runs on a copy of a volume. "
    "The members log its address. Stop that process, or detach its cluster."
)
HIBERNATED = "The cluster hibernates, as spec.hibernated says: no member runs, and all volumes are kept."


@dataclass(frozen=True, slots=True)
class ConditionValue:
    """A condition before it has a time: `status` is True, False or None for Unknown."""

    type: str
    status: bool | None
    reason: str
    message: str


def available(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> ConditionValue:
    """True: a leader answered a barrier in this pass, accepts writes, and a ready pod stands behind the Service."""
    say = partial(ConditionValue, "Available")
    if others := taken(world):
        return say(
            False,
            "NameTaken",
            f"{', '.join(others)} exists already and belongs to something else; remove it or rename the cluster.",
        )
    if diagnosis.verdict is ClusterHealth.HIBERNATED:
        return say(False, "Hibernated", HIBERNATED)
    if diagnosis.copied_from:
        return say(False, wait_for_detach.COPIED, wait_for_detach.copied_message(world, diagnosis))
    recovery = world.cluster.status.recovery
    if diagnosis.restored and recovery is not None and not recovery.outcome:
        return say(
            False, wait_for_detach.RESTORED, "The members are being frozen, so that the newest volume can be chosen."
        )
    configuration = diagnosis.configuration
    if diagnosis.leader is not None and configuration is not None:
        if configuration.min_voters:
            return say(
                False,
                "WaitingForVoters",
                f"Writes are refused until the cluster has had {configuration.min_voters} voters; "
                f"it has {len(configuration.voters)}.",
            )
        if not any(pod.ready for pod in world.pods):
            return say(False, "NoReadyPods", f"{diagnosis.leader.pod.name} leads, but no pod is Ready for clients yet.")
        return say(True, "QuorumHealthy", f"{diagnosis.leader.pod.name} leads with a quorum.")
    if isinstance(decision, Wait) and decision.reason in ("ForeignVolumes", "SplitIdentity", "WaitingForPods"):
        new = decision.reason == "WaitingForPods" and not holds_data(world)
        reason = "AwaitingBootstrap" if new else decision.reason
        return say(False, "QuorumUncertain" if reason == "WaitingForPods" else reason, decision.message)
    if isinstance(decision, Wait) and decision.reason == "AdminTokenMissing":
        return say(None, decision.reason, f"Clients may be served; the operator cannot ask. {decision.message}")
    match diagnosis.verdict:
        case ClusterHealth.UNINITIALISED:
            return say(False, "AwaitingBootstrap", "The cluster is being bootstrapped.")
        case ClusterHealth.DATA_LOST:
            return say(
                False,
                "DataLost",
                "Every disk is empty, but the cluster had data. To begin again with a backup: kubectl raft restore "
                f"{world.cluster.name} -n {world.cluster.namespace} --from BACKUP",
            )
        case ClusterHealth.QUORUM_LOST:
            return say(False, "QuorumLost", f"{_fates(world, diagnosis)} {_remedy(world)}")
        case _:
            return say(False, "QuorumUncertain", f"No leader has a quorum. {_silent(world)}".strip())


def progressing(world: ObservedState, diagnosis: Diagnosis, decision: Decision, error: str) -> ConditionValue:
    """True: the operator is changing something, or waits for a change to take effect."""
    say = partial(ConditionValue, "Progressing")
    if error:
        return say(False, "ReconcileError", error)
    if world.cluster.ending:
        last = world.cluster.status.final_backup
        if last is None:
            return say(True, "FinalBackup", "The last backup is about to begin.")
        if last.reason == "JobStalled":
            return say(False, "JobStalled", last.message)
        return say(last.reason not in ("Failed", "Hibernated"), "FinalBackup", last.message)
    if isinstance(decision, TakeSnapshot | KeepRights):
        decision = decision.calm  # nobody waits for it, and it must not flicker with each
    if not isinstance(decision, Wait):
        latch = world.cluster.status.operation
        return say(
            True,
            latch.type if latch is not None else action_descriptions.reason(decision),
            action_descriptions.sentence(decision),
        )
    if decision.reason != "Idle":
        refused = "" if decision.reason == "TemplateRefused" else pod_templates.refusal(world)
        return say(not decision.blocked, decision.reason, f"{decision.message} {refused}".strip())
    live = world.live_replicas
    if live != diagnosis.replicas or len(world.pods) != diagnosis.replicas:
        there = {pod.ordinal for pod in world.pods}
        missing = [ordinal for ordinal in range(diagnosis.replicas) if ordinal not in there]
        why = f" {names.pod(world.cluster.name, missing[0])}: {why_unreachable(world, missing[0])}." if missing else ""
        return say(True, "ScalingPods", f"There are {len(world.pods)} of {diagnosis.replicas} pods.{why}")
    return say(False, "Idle", decision.message)


def degraded(world: ObservedState, diagnosis: Diagnosis) -> ConditionValue:
    """True: less fault tolerance, or less of the spec, than was asked for."""
    say = partial(ConditionValue, "Degraded")
    if diagnosis.verdict is ClusterHealth.HIBERNATED:
        return say(False, "Hibernated", HIBERNATED)
    if blocked := blocked_claims(world, diagnosis):
        return say(
            True,
            "PodCreationBlocked",
            " ".join(_ending(world, diagnosis, name) for name in blocked)
            + " Until then Kubernetes creates no pod with that or a higher number, and the operator restarts no other.",
        )
    configuration = diagnosis.configuration
    if diagnosis.copied_from:
        return say(True, wait_for_detach.COPIED, wait_for_detach.copied_message(world, diagnosis))
    if diagnosis.restored:
        return say(True, wait_for_detach.RESTORED, wait_for_detach.restored_message(world, diagnosis))
    if duplicates := sorted({id_ for _, status in answers(world) for id_ in status.duplicates}):
        return say(True, "DuplicateMember", DUPLICATES.format(", ".join(duplicates)))
    if configuration is None and (found := certificates.trouble(world)):
        return say(True, *found)
    if configuration is None and holds_data(world):
        return say(True, "NoLeader", f"No member answers with its data. {_silent(world)}".strip())
    if small := too_small(world.cluster):
        return say(True, "VolumesTooSmall", small)
    if configuration is None and (storage := _class_ignored(world)):
        return say(True, "StorageClassIgnored", storage)
    if configuration is None:
        return say(None, "NotFounded", "The cluster is not bootstrapped yet.")
    voters = voters_of(configuration)
    if away := sorted(voters - diagnosis.participating):
        spare = len(diagnosis.participating) - quorum(len(voters))
        rest = f"{spare} more may fail" if spare > 0 else "no more may fail"
        if diagnosis.leader is None:
            return say(True, "NoLeader", f"No leader has a quorum. {_silent(world)}".strip())
        verb = "does" if len(away) == 1 else "do"
        hidden = world.around.hidden if world.around is not None else ""
        text = f"{', '.join(away)} {verb} not participate; {rest}."
        return say(
            True,
            "MembersUnhealthy",
            " ".join(filter(None, (text, _restarted(world), _growing(world, diagnosis), hidden))),
        )
    if found := certificates.trouble(world):
        return say(True, *found)
    if differing(diagnosis):
        return say(True, "StatesDiffer", divergence.sentence(diagnosis))
    if restarted := _restarted(world):
        return say(True, "MembersRestarted", restarted)
    if grows := _growing(world, diagnosis):
        return say(True, "VolumesGrowing", grows)
    if shared := _shared_node(world, voters):
        return say(True, "SharedNode", shared)
    smaller = [
        volume.name
        for volume in _used(world, diagnosis)
        if volume.cluster_uid == world.cluster.uid and shrinks(world.cluster, volume)
    ]
    if smaller:
        return say(
            True, "CannotShrinkVolumes", f"{', '.join(smaller)} are larger than storage.size; volumes cannot shrink."
        )
    if any(differs(world, volume) for volume in world.volumes if volume.ordinal < world.cluster.spec.replicas):
        return say(True, "StorageClassDiffers", f"{progress(world)}; the others are replaced one by one.")
    if failed := " ".join(snapshots.failures(world)):
        return say(True, "SnapshotFailed", f"{failed} It is tried again every minute while one is due.")
    if len(voters) % 2 == 0:
        return say(False, "EvenSize", f"All {len(voters)} voters participate. {_even(len(voters))}")
    return say(False, "AllHealthy", f"All {len(voters)} voters participate.")


def _fates(world: ObservedState, diagnosis: Diagnosis) -> str:
    """Of each voter, why there is no quorum."""
    said = {status.node_id: status for _, status in answers(world)}
    voters = voters_of(diagnosis.configuration) if diagnosis.configuration is not None else frozenset()
    fates = []
    for id_ in sorted(voters):
        ordinal = world.ordinal(id_)
        if id_ in diagnosis.losses and not diagnosis.losses[id_].given_up:
            fates.append(f"The disk of {id_} is lost: {diagnosis.losses[id_].why}.")
        elif id_ in said:
            frozen = said[id_].state is State.FROZEN
            fates.append(f"{id_} has its data{', and is frozen' if frozen else ''}.")
        else:
            fates.append(
                f"{id_} does not answer: {why_unreachable(world, ordinal) if ordinal is not None else 'it has no pod'}."
            )
    return " ".join((*fates, "Those that are left are not a quorum."))


def _remedy(world: ObservedState) -> str:
    name, latch = world.cluster.name, world.cluster.status.recovery
    if latch is not None and not latch.outcome:
        return "The cluster is being recovered."
    return f"To go on with what they hold: kubectl raft recover {name} -n {world.cluster.namespace}"


def _used(world: ObservedState, diagnosis: Diagnosis) -> list[Volume]:
    """Returns the volumes without those that are retained after a scale-in, which no pod mounts."""
    mounted = {pod.ordinal for pod in world.pods}
    return [one for one in world.volumes if one.ordinal < diagnosis.target or one.ordinal in mounted]


def _growing(world: ObservedState, diagnosis: Diagnosis) -> str:
    return " ".join(filter(None, map(growing, _used(world, diagnosis))))


def _even(voters: int) -> str:
    """An even size is allowed, and never the better choice: the quorum grows, the tolerance does not."""
    tolerated = voters - quorum(voters)
    more = {0: "no failure", 1: "one failure"}.get(tolerated, f"{tolerated} failures")
    return f"{voters} tolerate {more}, as {voters - 1} would; {voters + 1} would tolerate one more."


def _ending(world: ObservedState, diagnosis: Diagnosis, name: str) -> str:
    """What a claim that is being deleted waits for."""
    volume = next(one for one in world.volumes if one.name == name)
    member = names.pod(world.cluster.name, volume.ordinal)
    why = obstacle(world, diagnosis, volume, next((id_ for id_ in diagnosis.lost if id_.startswith(f"{member}-")), ""))
    return f"{name} is being deleted. {why or f'{member} gets a new volume once it is gone.'}"


def _shared_node(world: ObservedState, voters: frozenset[str]) -> str:
    """A Node on which several voters run, so many that without it there is no quorum."""
    at: dict[str, list[str]] = {}
    places = {world.ordinal(id_) for id_ in voters}
    for pod in world.pods:
        if pod.node and pod.ordinal in places:
            at.setdefault(pod.node, []).append(pod.name)
    for node, pods in sorted(at.items()):
        if len(pods) > 1 and len(voters) - len(pods) < quorum(len(voters)):
            return (
                f"{', '.join(pods)} run on Node {node}: without it there is no quorum. Where another Node is free, "
                "evict one of them, or delete its volume claim if that is bound to the Node: it is recreated elsewhere."
            )
    return ""


def _restarted(world: ObservedState) -> str:
    """Members that ended by themselves a short while ago."""
    recent = [pod for pod in world.pods if pod.crash is not None and world.now - pod.crash.at < RECENT_SECONDS]
    return " ".join(f"{pod.name} was restarted after {restart(pod)}." for pod in recent)


def restart(pod: Pod) -> str:
    """How and when a member ended by itself; empty when it never did."""
    if pod.crash is None:
        return ""
    at = datetime.fromtimestamp(pod.crash.at, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    return f"{pod.crash.why}, at {at}"


def _silent(world: ObservedState) -> str:
    silent = [seen.pod.ordinal for seen in world.seen if seen.status is None]
    return " ".join(
        f"{names.pod(world.cluster.name, one)} does not answer: {why_unreachable(world, one)}." for one in silent
    )


def _class_ignored(world: ObservedState) -> str:
    """A class that was changed after the volumes were made, and before there was a cluster to be moved."""
    wanted = world.cluster.spec.storage.storage_class_name
    templates = (world.statefulset or {}).get("spec", {}).get("volumeClaimTemplates", [])
    have = templates[0]["spec"].get("storageClassName") if templates else None
    if wanted is None or not templates or have == wanted:
        return ""
    said = f"The volumes have storage class {have or '(default)'}; storageClassName {wanted} is ignored."
    name, where = world.cluster.name, f"-n {world.cluster.namespace}"
    if world.volumes and all(volume.pending for volume in world.volumes):
        said += (
            " No volume has a disk yet: delete the RaftCluster and its claims, and apply it again "
            f"(kubectl delete {where} raft/{name}; kubectl delete {where} pvc -l {names.CLUSTER_LABEL}={name})."
        )
    return said
