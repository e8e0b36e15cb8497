"""Checks that the dashboard and the alerts have data in every documented set-up, with a real Prometheus.

It scrapes an archiver and three members with TLS and authentication, through a load, an election and a lost disk.
"""

from __future__ import annotations

import asyncio
import datetime
import pathlib
import re
import shutil
import ssl
import time

import grpc
import httpx
import pytest
from tests.charts.scrape_setups import HOSTS, KUBERNETES, MEMBERS, NAME, NAMESPACES, scraping_every_setup
from tests.e2e.prometheus import Prometheus, scraping
from tests.support import grafana
from tests.support.archives import archiving
from tests.support.etcd_client import EtcdClient
from tests.support.load.generator import Load
from tests.support.load.http_client import Credentials
from tests.support.process_cluster import ProcessCluster, cluster
from tools.monitoring import alerts
from tools.monitoring.dashboards.oarlock import OF_OPERATOR

from oarlock.cli.dev.ca import DevCa

pytestmark = pytest.mark.skipif(not shutil.which("prometheus"), reason="needs Prometheus (Debian: prometheus)")
ABSENT_IN_A_HEALTHY_STORE = ("oarlock_machine_", "oarlock_member_peer_unreachable")


async def wait_for_series(prometheus: Prometheus, query: str, seconds: float = 20) -> None:
    """Until Prometheus has a series for it."""
    async with asyncio.timeout(seconds):
        while not await asyncio.to_thread(prometheus.ask, query):  # noqa: ASYNC110 - it is asked, it tells nobody
            await asyncio.sleep(0.2)


def call_etcd_api(url: str, token: str, ca_file: pathlib.Path) -> None:
    """Makes calls for three seconds, so that Prometheus sees the counters of etcd's API increase."""
    with EtcdClient(url, token, grpc.ssl_channel_credentials(ca_file.read_bytes())) as client:
        for _ in range(30):
            client.call("Put", key=b"dashboard", value=b"1")
            time.sleep(0.1)


async def eventful(running: ProcessCluster, prometheus: Prometheus, ca_file: pathlib.Path) -> float:
    """What a cluster lives through, so that nothing on the dashboard has an excuse. When it was under load last."""
    enabled = await running.http.post(f"{running.members[MEMBERS[0]].peer_url}/admin/access", json={"enabled": True})
    token = enabled.raise_for_status().json()["token"]
    await wait_for_series(prometheus, f"count(oarlock_snapshot_seconds_count) == {3 * len(NAMESPACES)}")
    credentials = Credentials(ssl.create_default_context(cafile=ca_file), "127.0.0.1", token)
    load = Load([m.client_url for m in running.members.values()], clients=4, credentials=credentials)
    async with load.running():
        await wait_for_series(prometheus, "min(oarlock_store_revision) > 100")
        leader = await running.leader()
        response = await running.http.post(f"{running.members[leader].peer_url}/admin/snapshot")
        assert response.status_code == 200, response.text
        # Every set-up must scrape the snapshot before the process that counted it is killed.
        await wait_for_series(prometheus, "min(sum by (namespace) (rate(oarlock_snapshot_seconds_count[1m]))) > 0")
        running.members[leader].kill()
        leader_after = await running.leader(other_than=leader)
        running.members[leader].start()
        await running.participating(*MEMBERS)
        emptied = next(name for name in MEMBERS if name != leader_after)
        running.members[emptied].kill()
        running.members[emptied].wipe()
        running.members[emptied].start()
        await wait_for_series(
            prometheus, "sum(oarlock_peer_refused_total) > 0"
        )  # the old identity is asked for, and is no more
        await running.reconfigure(*MEMBERS)
        await running.participating(*MEMBERS)
        await wait_for_series(prometheus, f"count(oarlock_member_ready == 1) == {3 * len(NAMESPACES)}")
        await asyncio.to_thread(call_etcd_api, running.members[emptied].client_url, token, ca_file)
        return time.time()


def check_targets(prometheus: Prometheus) -> None:
    """Each process is scraped exactly once in each set-up, and the member with `spec.tls.opsPort` over HTTPS."""
    targets = prometheus.http.get(f"{prometheus.url}/api/v1/targets").json()["data"]["activeTargets"]
    assert prometheus.ask("count by (namespace) (up)", by="namespace") == dict.fromkeys(NAMESPACES, 4) | {"ns": 3}
    encrypted = [target["labels"]["pod"] for target in targets if target["scrapeUrl"].startswith("https:")]
    assert encrypted == [MEMBERS[0]] * len(KUBERNETES)


def check_dashboard(prometheus: Prometheus, namespace: str, begin: float, loaded: float) -> None:
    values = grafana.chosen(prometheus, namespace, NAME)
    assert values["pod"] == f"({'|'.join(MEMBERS)})"
    (row,) = (row for row in grafana.panels_and_rows() if row["title"] == OF_OPERATOR)
    empty = {panel["title"] for panel in row["panels"]} if namespace == HOSTS else set()
    asked = [query for query in grafana.queries() if not query.of_machine and query.panel not in empty]
    assert grafana.complaints(prometheus, asked, values, begin, time.time()) == [], namespace

    latest = [query for query in asked if query.instant]
    assert latest
    for query in latest:
        response = prometheus.ask(grafana.replaced(query.expression, values), by="", at=loaded)
        assert response, f"{query.panel} is empty under load in {namespace}: {query.expression}"


def check_alerts(prometheus: Prometheus, namespace: str) -> None:
    """The alerts find the metrics of the members and the archiver, and attribute them to the cluster."""
    used = set(re.findall(r"\boarlock_\w+", " ".join(alert.expression for alert in alerts.ALERTS)))
    missing = used - prometheus.label_values(f'{{namespace="{namespace}"}}', "__name__")
    assert {name for name in missing if not name.startswith((grafana.OPERATOR, *ABSENT_IN_A_HEALTHY_STORE))} == set()
    for aggregate, metric in ((alerts.by_cluster, "raft_term"), (alerts.by_archive, "archive_lag_seconds")):
        query = aggregate("max", f'oarlock_{metric}{{namespace="{namespace}"}}')
        assert prometheus.ask(query, by="cluster").keys() == {NAME}


async def test_dashboard_and_alerts_have_data_in_every_documented_setup(tmp_path: pathlib.Path) -> None:
    begin = time.time()
    files = DevCa(tmp_path, datetime.datetime.now(datetime.UTC)).issue("members", ["127.0.0.1"])
    tls = [f"--tls-cert={files.certificate}", f"--tls-key={files.key}", f"--tls-ca={files.authority}"]
    async with cluster(tmp_path, *MEMBERS, options=[*tls, "--tls-ops=permissive"], ca_file=files.authority) as running:
        addresses = [member.ops_url.removeprefix("http://") for member in running.members.values()]
        variables = {
            "OARLOCK_PEERS": ",".join(member.peer_url for member in running.members.values()),
            "OARLOCK_TOKEN_FILE": str(running.token_file),
            "OARLOCK_CA_FILE": str(files.authority),
        }
        (archive := tmp_path / "archive").mkdir()
        with (
            archiving(archive, tmp_path, variables, "--interval", "200ms") as archiver,
            scraping_every_setup(tmp_path, addresses, archiver.address) as prometheus,
        ):
            await asyncio.to_thread(archiver.catch_up)
            loaded = await eventful(running, prometheus, files.authority)
            check_targets(prometheus)
            for namespace in NAMESPACES:
                check_dashboard(prometheus, namespace, begin, loaded)
                check_alerts(prometheus, namespace)

            # On hosts, the members and the archiver share a job, but each has its own alert.
            for member in running.members.values():
                member.kill()
            await wait_for_series(prometheus, f'({alerts.NO_LEADER}) and on (namespace) up{{namespace="{HOSTS}"}}')
            assert prometheus.ask(alerts.ARCHIVER_FAILING) == {}
            archiver.kill()
            await wait_for_series(prometheus, alerts.ARCHIVER_FAILING)
            assert prometheus.ask(alerts.ARCHIVER_FAILING, by="cluster") == {NAME: 0}

            values = grafana.chosen(prometheus, HOSTS, NAME)
            wrong = grafana.Query("p", 'oarlock_raft_trem{namespace="$namespace"}', "", False)
            unlabelled = grafana.Query("p", "sum(oarlock_raft_term)", "{{pod}}", False)
            found = grafana.complaints(prometheus, [wrong, unlabelled], values, begin, time.time())
            assert [complaint.split(":")[1] for complaint in found] == [
                " no data",
                " a series without the legend's label pod",
            ]


@pytest.mark.long
async def test_every_dashboard_query_about_a_custom_state_machine_returns_data(tmp_path: pathlib.Path) -> None:
    begin = time.time()
    async with cluster(
        tmp_path, "seats-0", options=["--machine", f"{grafana.ROOT}/examples/seats.py:Seats"]
    ) as running:
        member = running.members["seats-0"]
        with scraping(tmp_path, {"members": {member.name: member.ops_url.removeprefix("http://")}}) as prometheus:
            async with httpx.AsyncClient(trust_env=False, timeout=30) as client:
                await client.post(f"{member.client_url}/v1/commands/add", json={"seats": ["A1", "A2", "A3"]})
                for number in range(1, 4):  # Prometheus sees each hold, so that the counters have a rate.
                    hold = {"seat": f"A{number}", "who": "ann"}
                    (await client.post(f"{member.client_url}/v1/commands/hold", json=hold)).raise_for_status()
                    await wait_for_series(
                        prometheus, f'oarlock_machine_executions_total{{command="hold"}} >= {number}', 60
                    )
            await wait_for_series(prometheus, "oarlock_machine_timers > 0", 60)
            values = grafana.chosen(prometheus, "default", "seats") | {"rate_interval": "5m"}
            asked = [query for query in grafana.queries() if query.of_machine]
            assert grafana.complaints(prometheus, asked, values, begin, time.time() + 1) == []
