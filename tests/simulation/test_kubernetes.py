"""Runs etcd's API as Kubernetes uses it under faults, and shows that each of its oracles can fail."""

from collections import Counter

import pytest
from tests.simulation.infrastructure.etcd_exchange import EtcdOutcome
from tests.simulation.infrastructure.scheduler import Violated
from tests.simulation.scenario import opened, run_scenario
from tests.simulation.scenarios.kubernetes import (
    KEYS,
    KubernetesScenario,
    check_error,
    check_range,
    check_txn,
    check_watch,
)

from oarlock.api.etcd.errors import etcd_error
from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb

# A member can be killed before the task of a call has started.
pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")

EVENTS = 10_000
POINTS = (
    *("etcd: a transaction succeeded", "etcd: a conflict", "etcd: a list was continued", "etcd: OUT_OF_RANGE"),
    *("etcd: UNAVAILABLE", "etcd: a read outlasted a compaction", "etcd: a response was cut off"),
    *("etcd: a watch had events", "etcd: a watch was compacted", "log: snapshot_installed"),
)


@pytest.mark.timeout(900)
def test_api_servers_under_faults_violate_no_oracle():
    reached = Counter()
    for seed in range(60):
        if seed >= 12 and all(reached[point] for point in POINTS):
            break  # The remaining seeds run only while a rare point has not been reached.
        reached += run_scenario(seed, EVENTS, kind=KubernetesScenario).world.reached
    assert not [point for point in POINTS if not reached[point]]


@pytest.fixture(scope="module")
def clients():
    with opened(1, kind=KubernetesScenario) as scenario:
        scenario.run(4_000)
    return scenario.clients


@pytest.fixture
def created(clients):
    """The first version of an object."""
    return next(clients.ledger.history[key][0][1] for key in KEYS if key in clients.ledger.history)


def test_oracle_detects_a_missing_key(clients, created):
    request = pb.RangeRequest(key=created.key)
    check_range(clients.ledger, request, pb.RangeResponse(), created.mod_revision - 1)
    with pytest.raises(Violated, match=r"^\[etcd read\]"):
        check_range(clients.ledger, request, pb.RangeResponse(), created.mod_revision)


@pytest.mark.parametrize(("mod_revision", "suffix"), [(1, b""), (0, b"other")])
def test_oracle_detects_a_wrong_branch_and_a_wrong_write(clients, created, mod_revision, suffix):
    request = pb.TxnRequest(compare=[{"key": created.key}], success=[{"request_put": {"value": created.value}}])
    response = pb.TxnResponse(header={"revision": created.mod_revision}, succeeded=True)
    check_txn(clients.ledger, request, response)
    request.compare[0].mod_revision = mod_revision
    request.success[0].request_put.value += suffix
    with pytest.raises(Violated, match=r"^\[etcd txn\]"):
        check_txn(clients.ledger, request, response)


def test_oracle_detects_a_rejected_write_in_the_log(clients, created, monkeypatch):
    monkeypatch.setattr(clients, "rejected_values", {created.value})
    with pytest.raises(Violated, match=r"^\[etcd txn\]"):
        clients.check_at_end()


@pytest.mark.parametrize(("age", "is_truncated"), [(0, False), (1, True)])
def test_oracle_detects_a_false_or_late_compaction_error(clients, age, is_truncated):
    ledger, error = clients.ledger, etcd_error(Code.OUT_OF_RANGE, "mvcc: required revision has been compacted")
    check_error(ledger, ledger.floor - 1, EtcdOutcome([], error))
    with pytest.raises(Violated, match=r"^\[etcd compaction\]"):
        check_error(ledger, ledger.floor - age, EtcdOutcome([], error, is_truncated))


def test_oracle_detects_progress_that_skips_a_change(clients, created):
    progress = [pb.WatchResponse(header={"revision": created.mod_revision})]
    check_watch(clients.ledger, created.mod_revision + 1, progress)
    with pytest.raises(Violated, match=r"^\[etcd watch\]"):
        check_watch(clients.ledger, created.mod_revision, progress)
