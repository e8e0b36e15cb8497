"""A quorum recovery accepts only a cluster that was recovered from the lost cluster. See rule 37 (quorum recovery)."""

from dataclasses import replace

import pytest
from tests.operator.builders import CLUSTER_ID, UID, configuration, member_status, world

from oarlock.quorum_recovery.decision import clusters_of
from oarlock_operator import names
from oarlock_operator.api.status import RecoveryStatus
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.planner.actions import WriteBootstrap
from oarlock_operator.planner.rules.quorum_recovery import recover_quorum

ORIGINS = [CLUSTER_ID, CLUSTER_ID.partition("+")[0] + "+earlier", "unrelated+nonce", None]


@pytest.mark.parametrize("origin", ORIGINS)
def test_operator_adopts_only_the_successor_of_the_lost_cluster(origin: str | None) -> None:
    candidate = member_status(1, configuration([1]), 1, cluster_id="demo-uid+new", recovered_from=origin)
    recovery = RecoveryStatus(request_id="r", cluster_id=CLUSTER_ID, started_time="2026-01-01T00:00:00Z")
    state = world(leader=None, statuses={1: candidate, 2: None}, status={"recovery": recovery})
    state = replace(state, cluster=replace(state.cluster, annotations={names.RECOVER_ANNOTATION: UID}))
    decision = recover_quorum(state, diagnose(state))
    adopted = decision.intent.cluster_id if isinstance(decision, WriteBootstrap) else None
    assert adopted == ("demo-uid+new" if origin == CLUSTER_ID else None)


@pytest.mark.parametrize("origin", ORIGINS)
def test_command_accepts_only_the_successor_of_the_lost_cluster(origin: str | None) -> None:
    candidate = member_status(1, configuration([1]), 1, cluster_id="demo-uid+new", recovered_from=origin)
    clusters = clusters_of([member_status(0, configuration(range(3)), None), candidate])
    if origin == CLUSTER_ID:
        assert clusters == ((CLUSTER_ID,), {CLUSTER_ID: "demo-uid+new"})
    else:
        assert clusters == ((CLUSTER_ID, "demo-uid+new"), {})
