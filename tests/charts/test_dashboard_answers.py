"""Every query of the dashboard about members has an answer: three real members, a load, an election, a lost disk, and a
real Prometheus that scrapes them. The operator's queries are asked where it runs (tests/e2e/test_metrics.py)."""

from __future__ import annotations

import asyncio
import pathlib
import shutil
import time

import httpx
import pytest
from tests.e2e.prometheus import Prometheus, scraping
from tests.support import grafana
from tests.support.etcd_client import EtcdClient
from tests.support.load.generator import Load
from tests.support.process_cluster import ProcessCluster, cluster

pytestmark = pytest.mark.skipif(not shutil.which("prometheus"), reason="needs Prometheus (Debian: prometheus)")
NAMES = ("three-0", "three-1", "three-2")


async def wait_for_series(prometheus: Prometheus, query: str, seconds: float = 20) -> None:
    """Until Prometheus has a series for it."""
    async with asyncio.timeout(seconds):
        while not await asyncio.to_thread(prometheus.ask, query):  # noqa: ASYNC110 - it is asked, it tells nobody
            await asyncio.sleep(0.2)


def call_etcd_api(url: str) -> None:
    """Makes calls for three seconds, so that Prometheus sees the counters of etcd's API increase."""
    with EtcdClient(url) as client:
        for _ in range(30):
            client.call("Put", key=b"dashboard", value=b"1")
            time.sleep(0.1)


async def eventful(running: ProcessCluster, prometheus: Prometheus) -> float:
    """What a cluster lives through, so that nothing on the dashboard has an excuse. When it was under load last."""
    await wait_for_series(prometheus, "sum(up) == 3")
    load = Load([m.client_url for m in running.members.values()], clients=4)
    async with load.running():
        await wait_for_series(prometheus, "min(oarlock_store_revision) > 100")
        leader = await running.leader()
        response = await running.http.post(f"{running.members[leader].peer_url}/admin/snapshot")
        assert response.status_code == 200, response.text
        await wait_for_series(
            prometheus, "sum(oarlock_snapshot_count_total) > 0"
        )  # it dies with the process that counted it
        running.members[leader].kill()
        leader_after = await running.leader(other_than=leader)
        running.members[leader].start()
        await running.participating(*NAMES)
        emptied = next(name for name in NAMES if name != leader_after)
        running.members[emptied].kill()
        running.members[emptied].wipe()
        running.members[emptied].start()
        await wait_for_series(
            prometheus, "sum(oarlock_peer_refused_total) > 0"
        )  # the old identity is asked for, and is no more
        await running.reconfigure(*NAMES)
        await running.participating(*NAMES)
        await wait_for_series(prometheus, "count(oarlock_member_ready == 1) == 3")
        await asyncio.to_thread(call_etcd_api, running.members[emptied].client_url)
        return time.time()


async def test_every_dashboard_query_about_members_returns_data(tmp_path: pathlib.Path) -> None:
    begin = time.time()
    async with cluster(tmp_path, *NAMES) as running:
        targets = {name: member.ops_url.removeprefix("http://") for name, member in running.members.items()}
        with scraping(tmp_path, {"members": targets}) as prometheus:
            loaded = await eventful(running, prometheus)
            values = grafana.chosen(prometheus, "default", "three")
            assert values["pod"] == f"({'|'.join(NAMES)})"
            asked = [
                query for query in grafana.queries() if not (query.of_operator or query.of_machine or query.of_archiver)
            ]
            assert grafana.complaints(prometheus, asked, values, begin, time.time()) == []

            latest = [query for query in asked if query.instant]
            assert latest
            for query in latest:
                response = prometheus.ask(grafana.replaced(query.expression, values), by="", at=loaded)
                assert response, f"{query.panel} is empty under load: {query.expression}"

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
