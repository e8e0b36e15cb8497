"""Changes the members' URLs during a migration between plain HTTP and TLS, and reports a missing certificate.

URLs never change during a rolling update. Otherwise a rollback could return to a template that does not work with the
new URLs.
"""

from oarlock.wire.admin_models import MemberModel

from ... import names
from ...diagnosis.diagnose import Diagnosis
from ...diagnosis.rotation import SKIPPED_WHEN_SILENT, is_unresponsive
from ...diagnosis.tls_migration import collect_schemes, find_target_stage
from ...state.observed import ObservedState
from ...state.tls_stage import TlsStage, stage_of_template
from .. import safety
from ..actions import Configure, Decision, Wait
from ..certificates import MISSING, find_next_ca, find_problem, list_distrusting


def wait_for_certificate(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Returns a `Wait` with `blocked=True` if the members' certificate is missing or unusable.

    Without this rule, the status would wrongly report that the cluster matches its spec.
    """
    problem = find_problem(world)
    return Wait(*problem, blocked=True) if problem is not None and problem[0] == MISSING else None


def report_ca_rotation(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """The reason is `Idle`, because deployment tools must not wait for a day."""
    if not (ca_id := find_next_ca(world)):
        return None
    if lagging := list_distrusting(world, ca_id):
        silent = frozenset(seen.pod.ordinal for seen in lagging if is_unresponsive(seen))
        why = f"The new CA starts signing when {', '.join(seen.pod.name for seen in lagging)} has loaded it."
        return Wait("Idle", f"{why} {SKIPPED_WHEN_SILENT}" if silent else why, ordinals=silent)
    cluster = world.cluster
    command = (
        f"kubectl annotate -n {cluster.namespace} raft/{cluster.name} --overwrite {names.TRUSTED_ANNOTATION}={ca_id}"
    )
    why = "The new CA starts signing a day after its publication."
    return Wait("Idle", f"{why} If all applications already trust it, run: {command}")


def update_member_urls(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    configuration, leader, scheme = diagnosis.configuration, diagnosis.leader, find_target_stage(world).scheme
    if configuration is None or leader is None or collect_schemes(configuration) == {scheme}:
        return None
    current, live = world.cluster.status.operation, world.statefulset
    stage = stage_of_template(live["spec"]["template"]) if live is not None else None
    if stage is not TlsStage.BOTH or (current and current.type == "RollingUpdate"):
        return None
    # A member without a certificate, or one that accepts only TLS, could not connect after the change.
    behind = [pod for pod in world.pods if pod.tls_stage is not TlsStage.BOTH]
    if any(pod.ordinal not in diagnosis.faults for pod in behind):
        return None
    if ordinals := [pod.ordinal for pod in behind]:
        why = f"{safety.join_pods(world, ordinals)} must get the current Pod template first"
        return safety.Obstacle(why, ordinals).as_wait("WaitingForMembers", "The TLS migration is waiting")
    if obstacle := safety.find_unfinished_step(world, diagnosis):
        return obstacle.as_wait("WaitingForMembers", "The TLS migration is waiting")

    def moved(member: MemberModel) -> MemberModel:
        pod = names.member_name(member.id)
        if world.ordinal(member.id) is None:
            return member  # The operator does not manage this member.
        peer, client = world.urls(pod, scheme)
        return member.model_copy(update={"peer_url": peer, "client_url": client})

    return Configure(
        leader=leader.pod,
        voters=tuple(map(moved, configuration.voters)),
        learners=tuple(map(moved, configuration.learners)),
        if_config=configuration.id,
        why=f"switching the members' URLs to {scheme}",
    )
