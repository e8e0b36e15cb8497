"""Checks a cluster at rest: each request is finished, or has a documented reason to wait, which the status reports.

The reasons are those of "What waits, and why" in docs/concepts/design.md. The checks read the actual state of the fake
cluster, and use none of the operator's planning code.
"""

from collections.abc import Iterator
from typing import NamedTuple

from tests.operator.fake.cluster import NAME, InvariantViolation, Sim
from tests.operator.fake.controllers import revision
from tests.operator.status.support import outcome

from oarlock_operator import names
from oarlock_operator.resources.admin_secret import request_of

CLAIM = "PersistentVolumeClaim"


class Unfinished(NamedTuple):
    request: str
    reason: str  # empty if the wait is needless


def ordinals(ids) -> set[int]:
    return {names.ordinal_of_member(NAME, id_) for id_ in ids}


def is_majority(members: set[int], voters: set[int]) -> bool:
    return 2 * len(members & voters) > len(voters)


class Facts:
    """The actual state of a cluster. Members, Pods and PVCs are identified by their ordinals."""

    def __init__(self, sim: Sim, is_sick_since_update: bool):
        self.sim, self.group, self.is_sick_since_update = sim, sim.group(), is_sick_since_update
        self.cluster, self.statefulset = sim.objects[names.KIND, NAME], sim.objects["StatefulSet", NAME]
        self.spec, self.annotations = self.cluster["spec"], self.cluster["metadata"].get("annotations", {})
        self.pods = {names.ordinal_of_pod(NAME, name): pod for name, pod in sim.pods().items()}
        self.claims = {
            names.ordinal_of_claim(NAME, name): one for (kind, name), one in sim.objects.items() if kind == CLAIM
        }
        self.voters = ordinals(member.id for member in self.group.voters)
        self.learners = ordinals(member.id for member in self.group.learners)
        self.hidden = {n for n in self.pods if names.pod(NAME, n) in sim.hidden}
        self.working = ordinals(sim.working_voters()) - self.hidden
        self.stuck = {n for n, pod in self.pods.items() if "deletionTimestamp" in pod["metadata"]}
        self.is_claim_stuck = any("deletionTimestamp" in claim["metadata"] for claim in self.claims.values())
        wanted = self.spec["storage"].get("storageClassName")
        self.old_class = {
            n
            for n, claim in self.claims.items()
            if n < self.spec["replicas"] and wanted not in (None, claim["spec"]["storageClassName"])
        }
        self.has_new_class = (
            self.statefulset["spec"]["volumeClaimTemplates"][0]["spec"].get("storageClassName") == wanted
        )
        self.size = self.spec["replicas"] + bool(self.old_class and self.has_new_class)
        self.vacant = set(range(self.size)) - self.voters
        self.given_up = self.annotations.get(names.REPLACE_ANNOTATION, "")
        self.is_template_written = (
            self.statefulset["spec"]["template"]["spec"]["containers"][0]["image"] == self.spec["image"]
        )

    def is_healthy(self, ordinal: int) -> bool:
        """Returns whether the Pod runs a member that could be a working voter."""
        sim, name = self.sim, names.pod(NAME, ordinal)
        runs = ordinal in self.pods.keys() - self.stuck and sim.runs(name, self.pods[ordinal])
        is_unheard = name in sim.cut_off | sim.unheard and ordinal in self.voters | self.learners
        return runs and not is_unheard and name not in (*sim.impaired, *sim.hidden, *sim.frozen)

    def is_updated(self, ordinal: int) -> bool:
        labels = self.pods[ordinal]["metadata"]["labels"]
        return self.is_template_written and labels["controller-revision-hash"] == revision(self.statefulset)

    def explain_gate(self) -> str:
        if not self.group.leader or names.member_name(self.group.leader) in self.sim.hidden:
            return "no leader"
        return "" if self.group.committed else "uncommitted configuration"

    def explain_removal(self, ordinal: int) -> str:
        if not is_majority(self.working, self.voters - {ordinal}):
            return "quorum"
        earlier = {
            n
            for n in self.vacant - self.old_class
            if n < max(self.voters) or n == self.size - 1 > self.spec["replicas"] - 1
        }
        earlier |= self.vacant & ordinals(filter(None, [self.given_up]))
        if ordinal in self.working and (earlier or self.sim.disrupted or self.is_restart_unfinished()):
            return "earlier step"
        return "Kubernetes" if self.is_claim_stuck or self.voters - self.pods.keys() else ""

    def is_restart_unfinished(self) -> bool:
        """A fault that begins during an update may be the new template's, if the update has reached its member."""
        absent = self.voters & self.pods.keys() - self.working
        return self.is_sick_since_update and any(self.is_updated(n) or n in self.stuck for n in absent)


def _check_update(facts: Facts) -> Iterator[Unfinished]:
    outdated = {n for n in ordinals(facts.sim.working_voters()) if not facts.is_updated(n)}
    is_recorded = (facts.cluster["status"].get("operation") or {}).get("type") == "RollingUpdate"
    if not outdated and not is_recorded:
        return
    spare, holes = len(facts.working) - 1, set(range(max(facts.voters))) - facts.voters
    if facts.is_restart_unfinished():
        yield Unfinished("update", "earlier step")
    elif facts.is_claim_stuck or set(range(max(facts.voters) + 1)) - facts.pods.keys():
        yield Unfinished("update", "Kubernetes")
    elif facts.hidden and outdated <= facts.hidden:
        yield Unfinished("update", "hidden member")
    elif outdated and 2 * spare <= len(facts.voters):
        yield Unfinished("update", "quorum")
    elif outdated and holes and spare <= facts.spec["replicas"] // 2:
        yield Unfinished("update", "requested size")
    else:
        yield Unfinished("update", "")


def _check_size(facts: Facts) -> Iterator[Unfinished]:
    if facts.vacant:
        able = {n for n in facts.vacant if facts.is_healthy(n)}
        is_leftover = len(able) == 1 and len(facts.voters) % 2 == 1
        is_withdrawn = facts.statefulset["spec"]["replicas"] < facts.size
        lacks_node = any(not pod["spec"].get("nodeName") for n, pod in facts.pods.items() if n in facts.voters)
        if is_withdrawn and lacks_node and facts.is_restart_unfinished():
            yield Unfinished("scale-out", "earlier step")
        elif is_withdrawn:
            yield Unfinished("scale-out", "Kubernetes" if facts.voters - facts.pods.keys() else "")
        elif able != facts.vacant and (not able or is_leftover):
            yield Unfinished("scale-out", "new member")
        else:
            yield Unfinished(
                "scale-out", "quorum" if not is_majority(facts.working | able, facts.voters | able) else ""
            )
    staying = {n for n in facts.voters if n < facts.size}
    if any(n >= facts.size for n in facts.learners):
        yield Unfinished("scale-in", "")
    elif leaving := facts.voters - staying:
        is_lossy = leaving & (facts.working | facts.hidden) and (staying - facts.working or facts.vacant)
        is_unsafe = not is_majority(facts.working, staying)
        yield Unfinished("scale-in", "tolerance" if is_lossy else "quorum" if is_unsafe else "")
    elif surplus := {n for n in facts.pods if n >= facts.size}:
        yield Unfinished("scale-in", "Kubernetes" if surplus <= facts.stuck else "")


def _check_replacement(facts: Facts) -> Iterator[Unfinished]:
    ordinal = names.ordinal_of_member(NAME, facts.given_up)
    if facts.given_up in facts.group.ids():
        yield Unfinished("replacement", facts.explain_removal(ordinal))
    elif ordinal in facts.stuck and ordinal < facts.size and is_majority(facts.working, facts.voters):
        claim = facts.claims[ordinal]["metadata"]
        if "deletionTimestamp" in claim and claim["annotations"].get(names.MEMBER_ANNOTATION) == facts.given_up:
            yield Unfinished("replacement", "")


def _check_class(facts: Facts) -> Iterator[Unfinished]:
    if not facts.old_class:
        return
    if not facts.has_new_class:
        is_blocked = facts.stuck or facts.is_claim_stuck or set(range(facts.spec["replicas"])) - facts.pods.keys()
        is_updating = not facts.is_template_written or any(_check_update(facts))
        yield Unfinished("class change", "Kubernetes" if is_blocked else "update" if is_updating else "")
    elif facts.spec["replicas"] not in facts.voters:
        yield Unfinished("class change", "new member")
    else:
        hung = {*facts.sim.down, *(name for name, cause in facts.sim.impaired.items() if cause == "disk_hung")}
        hung |= facts.sim.frozen.keys()
        movable = {
            n for n in facts.old_class & facts.voters - facts.stuck - facts.hidden if names.pod(NAME, n) not in hung
        }
        reasons = [facts.explain_removal(n) for n in sorted(movable)]
        if facts.vacant - facts.old_class:
            reasons = ["earlier step"]
        yield Unfinished("class change", min(reasons, default="Kubernetes"))


def _check_annotations(facts: Facts) -> Iterator[Unfinished]:
    rotated = request_of(facts.sim.objects.get(("Secret", names.admin_secret(NAME))))
    is_needed = facts.stuck & facts.voters and not is_majority(facts.working, facts.voters)
    reason = "hidden member" if facts.hidden else "quorum" if is_needed else ""
    if facts.annotations.get(names.ROTATE_ANNOTATION, rotated) != rotated:
        yield Unfinished("token rotation", reason)
    status = facts.cluster["status"]
    if (status.get("tls") or {}).get("nextAuthority"):
        yield Unfinished("CA rotation", reason)
    if facts.annotations.get("oarlock.dev/snapshot-now", "") not in ("", status.get("snapshotNow")):
        yield Unfinished("snapshot", "")


# Progressing must contain one of these words for each waiting request.
WORDS = {
    "update": ("update", "Updating the Pods"),
    "scale-out": ("adding", "promoted", "scale-out"),
    "scale-in": ("scale-in",),
    "replacement": ("replacement",),
    "class change": ("class",),
    "token rotation": ("token",),
    "CA rotation": ("CA",),
}


def check_waits(sim: Sim, *, is_sick_since_update: bool = False) -> dict[str, str]:
    """Returns the reason of each waiting request. Raises InvariantViolation for a needless or unreported wait.

    `is_sick_since_update` says that a fault began after the last change of the Pod template was requested.
    """
    facts = Facts(sim, is_sick_since_update)
    progressing = next(one for one in facts.cluster["status"]["conditions"] if one["type"] == "Progressing")
    text = f"{progressing['reason']}: {progressing['message']}"
    if gate := facts.explain_gate():
        if progressing["reason"] == "Idle":
            raise InvariantViolation(f"N51: the cluster has {gate}, but Progressing reports {text}")
        return {"everything": gate}
    if (facts.cluster["status"].get("rollout") or {}).get("failedHash"):
        raise InvariantViolation(f"N52: the operator has rolled a good update back: {text}")
    checks = (_check_update, _check_size, _check_replacement, _check_class, _check_annotations)
    unfinished = [one for check in checks for one in check(facts)]
    sick = [names.pod(NAME, n) for n in facts.voters | facts.vacant | facts.pods.keys() if not facts.is_healthy(n)]
    for request, reason in unfinished:
        if not reason:
            raise InvariantViolation(f"N50: the {request} waits needlessly beside {sick}: {text}")
        is_named = any(word in text for word in WORDS[request]) and any(name in text for name in sick)
        if not is_named or "the wait ends when" not in text or "matches its spec" in text:
            raise InvariantViolation(f"N51: the {request} waits ({reason}) beside {sick}, but Progressing is {text}")
    _check_outcome(facts, dict(unfinished))
    return dict(unfinished)


def _check_outcome(facts: Facts, waits: dict[str, str]) -> None:
    """Deployment tools must wait for an unfinished change of the spec, and for nothing but a quorum otherwise."""
    result, is_complete = outcome(facts.sim), facts.pods.keys() == facts.voters
    if result == "Current" and waits.keys() & {"update", "scale-out", "scale-in", "class change"}:
        raise InvariantViolation(f"N40: the operator reports that the spec is in effect, but these wait: {waits}")
    is_serving = is_majority(facts.working, facts.voters) and not facts.is_claim_stuck
    if result != "Current" and is_complete and is_serving and not waits:
        raise InvariantViolation(f"N55: the spec is in effect, but the operator reports {result}")
