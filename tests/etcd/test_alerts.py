"""Evaluates etcd's standard alerts with a real Prometheus that scrapes members with `--etcd-metrics`.

The alerts are rendered from etcd's Go module. Their expressions are queried directly, which skips their waiting times.
The tables in docs/reference/etcd.md are the expected results.
"""

import asyncio
import json
import re
import subprocess
import time
from pathlib import Path

import grpc
import httpx
import pytest
from prometheus_client.parser import text_string_to_metric_families
from tests.e2e.prometheus import Prometheus, scraping
from tests.etcd import real_etcd
from tests.support.etcd_client import EtcdClient
from tests.support.process_cluster import cluster
from tools.checks.conform import ROOT
from tools.programs import go_build

PAGE = (ROOT / "docs/reference/etcd.md").read_text()
WORKS = {name: works == "Yes" for name, works in re.findall(r"^\| `(etcd[A-Z]\w+)` \| (Yes|No) \|", PAGE, re.M)}
METRICS = set(re.findall(r"^\| `((?:etcd|grpc)_\w+)` \|", PAGE, re.M))
NAMES = ("m1", "m2", "m3")
PATIENCE_SECONDS = 120


@pytest.fixture(scope="module")
def alerts() -> dict[str, str]:
    """Returns the expression of each alert. If an alert has two severities, this is the critical one."""
    module = go_build.go("mod", "download", "-json", "go.etcd.io/etcd/v3", cwd=ROOT / "benchmarks/etcd_api/go")
    mixin = Path(json.loads(module)["Dir"]) / "contrib/mixin"
    program = """(import 'config.libsonnet') + (import 'alerts/alerts.libsonnet')
        + {_config+:: {etcd_instance_labels: 'instance, pod, member'}}"""
    command = ["jsonnet", "-J", str(mixin), "-e", f"({program}).prometheusAlerts.groups[0].rules"]
    return {rule["alert"]: rule["expr"] for rule in json.loads(subprocess.check_output(command))}


def exported(url: str) -> dict[str, tuple[str, set[frozenset[str]]]]:
    """Returns the type and the sets of label names of each metric that has one of etcd's names."""
    text = httpx.get(f"{url}/metrics", trust_env=False, timeout=PATIENCE_SECONDS).text
    return {
        family.name + "_total" * (family.type == "counter"): (
            family.type,
            {frozenset(sample.labels.keys() - {"le"}) for sample in family.samples},
        )
        for family in text_string_to_metric_families(text)
        if family.name.startswith(("etcd_", "grpc_"))
    }


def put(url: str) -> None:
    with EtcdClient(url) as client:
        client.call("Put", key=b"a", value=b"1")


async def wait_for(prometheus: Prometheus, query: str, *, present: bool = True) -> dict[str, float]:
    return await asyncio.to_thread(prometheus.until, query, lambda found: bool(found) == present, PATIENCE_SECONDS)


def test_page_lists_every_alert_and_an_alert_works_if_its_metrics_are_exported(alerts: dict[str, str]) -> None:
    used = {name: re.findall(r"\b((?:etcd|grpc)_\w+?)(?:_bucket)?\{", query) for name, query in alerts.items()}
    assert {name: set(metrics) <= METRICS for name, metrics in used.items()} == WORKS


async def test_types_and_labels_are_those_of_a_real_etcd(tmp_path: Path) -> None:
    with real_etcd.running(tmp_path / "etcd", "--metrics=extensive") as etcd:
        put(etcd.url)
        theirs = exported(etcd.url)
    async with cluster(tmp_path, "m1", options=["--etcd-metrics"]) as running:
        await asyncio.to_thread(put, running.members["m1"].client_url)
        ours = exported(running.members["m1"].ops_url)
    assert ours.keys() == METRICS
    for name in ("sent_failures", "sent_bytes", "received_bytes"):  # A single etcd has no peers, so it omits these.
        del ours[f"etcd_network_peer_{name}_total"]
    assert ours == {name: theirs[name] for name in ours}


async def test_names_are_not_exported_by_default(tmp_path: Path) -> None:
    async with cluster(tmp_path, "m1") as running:
        assert exported(running.members["m1"].ops_url) == {}


async def test_alerts_have_data_and_fire_when_members_fail(tmp_path: Path, alerts: dict[str, str]) -> None:
    async with cluster(tmp_path, *NAMES, options=["--etcd-metrics"]) as running:
        targets = {name: member.ops_url.removeprefix("http://") for name, member in running.members.items()}
        with scraping(tmp_path, {"etcd/default/db": targets}) as prometheus:
            for calls in (1, 2):  # A rate needs two different samples.
                await asyncio.to_thread(put, running.members["m1"].client_url)
                await wait_for(prometheus, f'grpc_server_handled_total{{grpc_method="Put",grpc_code="OK"}} >= {calls}')
            await wait_for(prometheus, "sum(etcd_server_has_leader) == 3 and sum(etcd_server_is_leader) == 1")
            for name in ("etcdNoLeader", "etcdInsufficientMembers", "etcdDatabaseQuotaLowSpace"):
                await wait_for(prometheus, alerts[name], present=False)

            # These alerts need a slow or full disk, so the test checks their values without the thresholds.
            slow = ("etcdGRPCRequestsSlow", "etcdHighFsyncDurations")
            for name in (*slow, "etcdDatabaseQuotaLowSpace", "etcdExcessiveDatabaseGrowth"):
                await wait_for(prometheus, alerts[name].replace(">", "!="))
            changes = alerts["etcdHighNumberOfLeaderChanges"].replace(">= 4", "")
            assert prometheus.ask(changes, at=time.time() + 180)  # Its subquery has one sample per minute.

            leader = await running.leader()
            with EtcdClient(running.members[leader].client_url) as client:
                ids = {member.name: member.ID for member in client.call("MemberList").members}
            running.members[leader].kill()
            survivor = await running.leader(PATIENCE_SECONDS, other_than=leader)
            await wait_for(prometheus, alerts["etcdMembersDown"])
            await wait_for(prometheus, "etcd_server_leader_changes_seen_total >= 2")
            # This part of etcdMembersDown also detects a member that is no longer a target, such as a deleted Pod.
            await wait_for(prometheus, f'rate(etcd_network_peer_sent_failures_total{{To="{ids[leader]:x}"}}[2m]) > 0.1')

            (third,) = set(NAMES) - {leader, survivor}
            running.members[third].kill()
            await wait_for(prometheus, alerts["etcdInsufficientMembers"])
            assert await wait_for(prometheus, alerts["etcdNoLeader"]) == {survivor: 0}
            for calls in (1, 2):
                with pytest.raises(grpc.RpcError):
                    await asyncio.to_thread(put, running.members[survivor].client_url)
                failed = f'sum(grpc_server_handled_total{{member="{survivor}",grpc_method="Put",grpc_code!="OK"}})'
                await wait_for(prometheus, f"{failed} >= {calls}")
            assert survivor in await wait_for(prometheus, alerts["etcdHighNumberOfFailedGRPCRequests"])
