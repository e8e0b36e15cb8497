"""What real clouds do to a cluster: a pruned Secret, a second budget, an image that crashes, a quota, haste."""

import asyncio

import pytest
from tests.e2e.anonymous_client import check_closed
from tests.e2e.cluster import Kubernetes, Object, until
from tests.e2e.load_trial import trial
from tests.e2e.logs import LogKeeper
from tests.e2e.raftcluster import Found, RaftCluster, manifest


def tokens(cluster: RaftCluster) -> dict[str, str]:
    """What is in its admin Secret; empty while there is none."""
    return cluster.secret(f"{cluster.name}-admin")


def wait_for_condition(cluster: RaftCluster, kind: str, reason: str, *words: str, seconds: float = 90) -> None:
    def so() -> bool:
        message = cluster.condition(kind)[1]
        return message.startswith(f"{reason}: ") and all(word in message for word in words)

    try:
        until(f"{kind} says {reason}", so, seconds)
    except TimeoutError:
        raise AssertionError(f"{kind} is {cluster.condition(kind)}, not {reason} with {words}") from None


def uids(cluster: RaftCluster) -> set[str]:
    return {pod["metadata"]["uid"] for pod in cluster.pods()}


@pytest.mark.timeout(600)
async def test_admin_secret_is_recreated_and_its_token_rotated_without_restarts(found: Found, logs: LogKeeper) -> None:
    cluster = found("token")
    pods, before = uids(cluster), tokens(cluster)

    def replaced() -> None:
        until("one new token", lambda: len(now := tokens(cluster)) == 1 and now != before, 240)
        wait_for_condition(cluster, "Progressing", "Idle")

    async with trial(cluster, logs, cluster.name) as tried:
        restored = lambda: until("the same token", lambda: tokens(cluster) == before, 60)  # noqa: E731
        async with tried.disturbance("kubectl delete secret", restored):
            await asyncio.to_thread(cluster.kube.kubectl, "delete", "secret", "token-admin")
        async with tried.disturbance("a new admin token", replaced):
            annotation = "oarlock.dev/rotate-token=now"
            await asyncio.to_thread(cluster.kube.kubectl, "annotate", "raftcluster", "token", annotation)
    assert uids(cluster) == pods, "nobody was restarted"
    for pod in cluster.ready_pods():
        assert cluster.admin(pod, "GET", "/admin/status")["state"] == "Participating"


@pytest.mark.timeout(600)
def test_second_disruption_budget_blocks_an_update_until_it_is_removed(found: Found) -> None:
    cluster = found("budgets")
    pods = uids(cluster)
    spec = {"maxUnavailable": 1, "selector": {}}
    everything = {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "everything"}}
    cluster.kube.apply({**everything, "spec": spec})
    try:
        cluster.change(resources={"requests": {"memory": "96Mi"}})
        wait_for_condition(cluster, "Progressing", "EvictionRefused", "budgets, everything", "kubectl edit pdb")
        assert uids(cluster) == pods
    finally:
        cluster.kube.kubectl("delete", "pdb", "everything")
    until("every pod is new", lambda: len(uids(cluster)) == 3 and not uids(cluster) & pods, 180)
    cluster.wait_members(3, 60)


@pytest.mark.timeout(600)
def test_crashing_template_is_rolled_back_after_one_member(found: Found) -> None:
    """With so little memory the kernel ends it, again and again."""
    cluster = found("crashing")
    pods = uids(cluster)
    cluster.change(resources={"limits": {"memory": "40Mi"}})
    wait_for_condition(cluster, "Progressing", "RolledBack", "crashed: exit code 137", seconds=180)
    cluster.wait_members(3, 60)
    assert len(uids(cluster) & pods) == 2


@pytest.mark.timeout(600)
@pytest.mark.parametrize("first", ["a wrong image", "at once"])
def test_cluster_deleted_before_bootstrap_can_be_created_again(installed: Kubernetes, first: str) -> None:
    cluster = RaftCluster(installed, "hasty")
    installed.apply(
        manifest("hasty", **({"image": "localhost/oarlock/node:no-such-tag"} if first == "a wrong image" else {}))
    )
    until("its volumes", lambda: len(cluster.claims()) == 3, 60, 0.1)
    installed.kubectl("delete", "raftcluster", "hasty")
    installed.apply(manifest("hasty"))
    try:
        cluster.wait_available(120)
        cluster.wait_members(3, 60)
        check_closed(cluster)
    finally:
        cluster.remove()


@pytest.mark.timeout(300)
def test_conditions_report_why_pods_are_missing(installed: Kubernetes) -> None:
    namespace: Object = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "narrow"}}
    quota = {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "few", "namespace": "narrow"}}
    installed.apply(namespace, {**quota, "spec": {"hard": {"pods": "1"}}})
    try:
        installed.apply(manifest("quota", "narrow"))
        wait_for_condition(
            RaftCluster(installed, "quota", "narrow"), "Available", "AwaitingBootstrap", "exceeded quota: few"
        )
        wait_for_condition(
            RaftCluster(installed, "quota", "narrow"), "Progressing", "PodsRefused", "exceeded quota: few"
        )
        storage = {"size": "1Gi", "storageClassName": "no-such-class"}
        installed.apply(manifest("class", replicas=1, storage=storage))
        wait_for_condition(
            RaftCluster(installed, "class"), "Available", "AwaitingBootstrap", '"no-such-class" not found'
        )
        installed.apply(manifest("bytes", replicas=1, storage={"size": "10"}))
        wait_for_condition(RaftCluster(installed, "bytes"), "Degraded", "VolumesTooSmall", "128Mi")
    finally:
        installed.kubectl("delete", "raftcluster", "class", "bytes", "--ignore-not-found")
        installed.kubectl("delete", "namespace", "narrow")
