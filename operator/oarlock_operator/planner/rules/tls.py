"""Changes the members' URLs during a migration between plain HTTP and TLS, and reports a missing certificate.

URLs never change during a rolling update. Otherwise a rollback could return to a template that does not work with the
new URLs.
"""

from __future__ import annotations

from oarlock.wire.admin_models import MemberModel

from ... import names
from ...diagnosis.diagnose import Diagnosis
from ...diagnosis.tls_migration import collect_schemes, find_target_stage
from ...state.observed import ObservedState
from ...state.tls_stage import TlsStage
from ..actions import Configure, Decision, Wait
from ..certificates import MISSING, find_problem


def wait_for_certificate(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Returns a `Wait` with `blocked=True` if the members' certificate is missing or unusable.

    Without this rule, the status would wrongly report that the cluster matches its spec.
    """
    problem = find_problem(world)
    return Wait(*problem, blocked=True) if problem is not None and problem[0] == MISSING else None


def update_member_urls(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    configuration, leader, scheme = diagnosis.configuration, diagnosis.leader, find_target_stage(world).scheme
    if configuration is None or leader is None or collect_schemes(configuration) == {scheme}:
        return None
    current = world.cluster.status.operation
    if (current is not None and current.type != "ChangeURLs") or len(world.pods) != diagnosis.replicas:
        return None
    if any(pod.tls_stage is not TlsStage.BOTH for pod in world.pods):
        return None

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
