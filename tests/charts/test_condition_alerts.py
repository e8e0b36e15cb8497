"""The series that the operator exports for a simulated fault fire the alert on its condition."""

import shutil
from pathlib import Path

import pytest
from tests.charts.alerting import Scenario, fires_once
from tests.charts.rendering import OPERATOR
from tests.operator.controller.support import AuthSim
from tests.operator.fake.cluster import FakeKube, OpenSim
from tests.operator.lasting_faults import healthy_cluster
from tests.operator.status.support import MachineSim, wait_for_result

from oarlock_operator import names
from oarlock_operator.controller.unserved_users import UnservedUsersReconciler

pytestmark = pytest.mark.skipif(not shutil.which("promtool"), reason="needs Prometheus (Debian: prometheus)")


async def test_exported_conditions_fire_their_alerts(tmp_path: Path) -> None:
    migration, user = MachineSim(), AuthSim(1)
    migration.edit(image="a:2")
    migration.upgrade = {"class_version_failure": "it raised KeyError"}
    user.add_user("web", namespace="unlisted")
    hidden_leader = await healthy_cluster(3)
    hidden_leader.hidden.add(names.member_name(hidden_leader.group().leader))
    faults = {
        "OarlockRolloutStalled": OpenSim(1, spec={"image": "bad:1"}),
        "OarlockMigrationFailed": migration,
        "OarlockClusterDegraded": OpenSim(3, nodes=1),
        "OarlockResourceStalled": user,
        "OarlockLeaderUnreachable": hidden_leader,
    }
    for alert, sim in faults.items():
        operator = sim.reconciler()
        await wait_for_result(sim, operator, 60)
        collector = operator._context.metrics.conditions
        await UnservedUsersReconciler(FakeKube(sim), "", sim.wall, 0.0, collector).reconcile(woken=True)
        (family,) = collector.collect()
        series = {}
        for sample in family.samples:
            labels = (f'{key}="{text}"' for key, text in sample.labels.items() if key not in ("namespace", "cluster"))
            series[f"{sample.name}{{{','.join(labels)}}}"] = str(sample.value)
        assert fires_once(tmp_path, OPERATOR / "files/alerts.yaml", Scenario({None: series}), alert, 30) == "", alert
