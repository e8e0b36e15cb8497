"""Checks that the dashboard and the alerts have data in every documented set-up, with a real Prometheus.

It scrapes an archiver and three members with TLS and authentication, through a load, an election and a lost disk.
"""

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
from tests.charts.scrape_setups import HOSTS, KUBERNETES, MEMBERS, NAME, SETUPS, Setup, scraping_every_setup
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


async def wait_for_series(prometheus: Prometheus, query: str) -> None:
    """Until Prometheus has a series for it."""
    async with asyncio.timeout(60):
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
    await wait_for_series(prometheus, f"count(oarlock_snapshot_seconds_count) == {3 * len(SETUPS)}")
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
        await wait_for_series(prometheus, f"count(oarlock_member_ready == 1) == {3 * len(SETUPS)}")
        await asyncio.to_thread(call_etcd_api, running.members[emptied].client_url, token, ca_file)
        return time.time()


def check_targets(prometheus: Prometheus) -> None:
    """Each process is scraped exactly once in each set-up, and the member with `spec.tls.opsPort` over HTTPS."""
    targets = prometheus.http.get(f"{prometheus.url}/api/v1/targets").json()["data"]["activeTargets"]
    expected = {setup.namespace: len(MEMBERS) + setup.has_archiver for setup in SETUPS}
    operators = {"ns": sum(setup.has_operator for setup in SETUPS)}
    assert prometheus.ask("count by (namespace) (up)", by="namespace") == expected | operators
    encrypted = [target["labels"]["pod"] for target in targets if target["scrapeUrl"].startswith("https:")]
    assert encrypted == [MEMBERS[0]] * len(KUBERNETES)


def check_dashboard(prometheus: Prometheus, setup: Setup, begin: float, loaded: float) -> None:
    values = grafana.chosen(prometheus, setup.namespace, setup.cluster)
    assert values["pod"] == f"({'|'.join(MEMBERS)})".replace(NAME, setup.cluster)
    is_scraped = {OF_OPERATOR: setup.has_operator, "Archive": setup.has_archiver}
    rows = [row for row in grafana.panels_and_rows() if not is_scraped.get(row["title"], True)]
    empty = {panel["title"] for row in rows for panel in row["panels"]}
    asked = [query for query in grafana.queries() if not query.of_machine and query.panel not in empty]
    assert grafana.complaints(prometheus, asked, values, begin, time.time()) == [], setup

    latest = [query for query in asked if query.instant]
    assert latest
    for query in latest:
        response = prometheus.ask(grafana.replaced(query.expression, values), by="", at=loaded)
        assert response, f"{query.panel} is empty under load in {setup}: {query.expression}"


def check_alerts(prometheus: Prometheus, setup: Setup) -> None:
    """The alerts find the metrics of the members and the archiver, and attribute them to the cluster."""
    used = set(re.findall(r"\boarlock_\w+", " ".join(alert.expression for alert in alerts.ALERTS)))
    selector = f'{{namespace="{setup.namespace}"}}'
    absent = (grafana.OPERATOR, *ABSENT_IN_A_HEALTHY_STORE, *(() if setup.has_archiver else ("oarlock_archive_",)))
    assert {
        name for name in used - prometheus.label_values(selector, "__name__") if not name.startswith(absent)
    } == set()
    terms = prometheus.ask(alerts.by_cluster("max", f"oarlock_raft_term{selector}"), by="cluster")
    assert terms.keys() == {setup.cluster}
    lags = prometheus.ask(alerts.by_archive("max", f"oarlock_archive_lag_seconds{selector}"), by="cluster")
    assert lags.keys() == ({setup.cluster} if setup.has_archiver else set())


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
            for setup in SETUPS:
                check_dashboard(prometheus, setup, begin, loaded)
                check_alerts(prometheus, setup)

            # On hosts, the members and the archiver share a job, but each has its own alert.
            for member in running.members.values():
                member.kill()
            on_hosts = f'up{{namespace="{HOSTS.namespace}"}}'
            await wait_for_series(prometheus, f"({alerts.NO_LEADER}) and on (namespace) {on_hosts}")
            assert prometheus.ask(alerts.ARCHIVER_FAILING) == {}
            archiver.kill()
            await wait_for_series(prometheus, alerts.ARCHIVER_FAILING)
            assert prometheus.ask(alerts.ARCHIVER_FAILING, by="cluster") == {NAME: 0}

            values = grafana.chosen(prometheus, HOSTS.namespace, NAME)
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
                    await wait_for_series(prometheus, f'oarlock_machine_executions_total{{command="hold"}} >= {number}')
            await wait_for_series(prometheus, "oarlock_machine_timers > 0")
            values = grafana.chosen(prometheus, "default", "seats") | {"rate_interval": "5m"}
            asked = [query for query in grafana.queries() if query.of_machine]
            assert grafana.complaints(prometheus, asked, values, begin, time.time() + 1) == []
