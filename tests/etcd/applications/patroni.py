"""Runs Patroni and two PostgreSQL servers with the guide's configuration, which uses TLS and a token."""

import asyncio
import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from tests.etcd import real_etcd
from tests.etcd.applications.installation import GUIDE
from tests.etcd.applications.patroni_hosts import SCOPE, TTL_SECONDS, PatroniHost, two_hosts
from tests.etcd.applications.processes import until
from tests.etcd.applications.store import NAMES, Store, idle_members, three_members
from tests.support import manual
from tests.support.etcd_client import EtcdClient
from tests.support.etcd_users import PASSWORD, add_user, enable_with_root

pytestmark = pytest.mark.timeout(900)

Hosts = tuple[PatroniHost, PatroniHost]
PREFIX = f"/service/{SCOPE}/"


async def section_of_the_guide(store: Store) -> str:
    (create_token,), (section,) = (manual.code_blocks(GUIDE["Patroni"], kind) for kind in ("sh", "yaml"))
    return store.localize(section).replace("TOKEN", await store.shell(create_token))


async def start(hosts: Hosts, section: str) -> None:
    """The first host becomes the primary, and the second becomes its replica."""
    primary, replica = hosts
    for host in hosts:
        host.configure(section)
    primary.start()
    await primary.wait_for_status(role="primary", state="running", cluster_unlocked=None)
    await until("the primary holds the leader key", lambda: "the leader with the lock" in primary.log())
    replica.start()
    await replica.wait_for_status(role="replica", replication_state="streaming")


async def write_replicated_row(hosts: Hosts, value: str) -> None:
    async def replayed() -> bool:
        return await replica.sql(f"SELECT pg_last_wal_replay_lsn() >= '{position}'") == "t"

    primary, replica = hosts
    await primary.sql(f"CREATE TABLE IF NOT EXISTS orders (item text); INSERT INTO orders VALUES ('{value}')")
    position = await primary.sql("SELECT pg_current_wal_lsn()")
    await until(f"the replica has the row {value}", replayed)


async def roles(hosts: Hosts) -> list[tuple[Any, ...]]:
    """A promotion changes the timeline, and a demotion restarts PostgreSQL, so even a brief one changes the result."""
    statuses = [await host.status() for host in hosts]
    return [(status["role"], status["timeline"], status["postmaster_start_time"]) for status in statuses]


@pytest.fixture
async def store(tmp_path: Path) -> AsyncIterator[Store]:
    async with three_members(tmp_path) as store:
        yield store


@pytest.fixture
async def hosts(tmp_path: Path, store: Store) -> AsyncIterator[Hosts]:
    async with two_hosts(tmp_path, tmp_path / "ca.pem") as hosts:
        yield hosts


async def test_replica_takes_over_from_a_killed_primary(store: Store, hosts: Hosts) -> None:
    await start(hosts, await section_of_the_guide(store))
    await write_replicated_row(hosts, "before")
    primary, replica = hosts
    await primary.crash()
    await replica.wait_for_status(role="primary", timeline=2)
    await replica.sql("INSERT INTO orders VALUES ('later')")
    assert await replica.sql("SELECT item FROM orders ORDER BY item") == "before\nlater"
    assert await store.shell(f"etcdctl get {PREFIX}leader --print-value-only") == replica.name


async def test_killing_oarlocks_leader_causes_no_failover(store: Store, hosts: Hosts) -> None:
    await start(hosts, await section_of_the_guide(store))
    before, leader_key = await roles(hosts), (await store.get(f"{PREFIX}leader"))["kvs"]
    for name in NAMES:
        async with store.killed_as_leader(name):
            await asyncio.sleep(TTL_SECONDS + 5)  # A lease that Patroni no longer renews expires in this time.
            await write_replicated_row(hosts, name)
    assert await roles(hosts) == before
    assert (await store.get(f"{PREFIX}leader"))["kvs"] == leader_key
    assert await store.count(f"{PREFIX}members/") == 2
    assert "demot" not in hosts[0].log().lower()


async def test_restarted_patroni_keeps_its_watch_after_a_compaction(store: Store, hosts: Hosts) -> None:
    """Patroni watches from the revision of its list, so that revision must be accepted even if it was just
    compacted."""
    section = await section_of_the_guide(store)
    await start(hosts, section)
    for host in reversed(hosts):
        await host.stop()
    await store.wait_for_count(f"{PREFIX}members/", 0)  # Nothing changes the revision after the leases have expired.
    revision = (await store.get(PREFIX))["header"]["revision"]
    await store.shell(f"etcdctl compact --physical {revision}")

    await start(hosts, section)
    await hosts[1].patronictl("pause")
    await hosts[0].wait_for_status(pause=True)  # Patroni learns of this change only through its watch.
    created = [line for line in hosts[0].log().splitlines() if "'created': True" in line]
    assert [re.findall(r"'revision': '(\d+)'", line) for line in created] == [[str(revision)]]
    assert "canceled" not in hosts[0].log()


async def test_undoing_a_configuration_change_causes_no_failover(store: Store, hosts: Hosts) -> None:
    async def work_memory_becomes(size: str) -> None:
        async def is_applied() -> bool:
            return [await host.sql("SHOW work_mem") for host in hosts] == [size, size]

        await until(f"work_mem is {size}", is_applied)

    await start(hosts, await section_of_the_guide(store))
    before, leader = await roles(hosts), await store.get(f"{PREFIX}leader")
    await hosts[0].patronictl("edit-config", "--force", "--pg", "work_mem=77MB")
    await work_memory_becomes("77MB")
    await store.shell(f"oarlock undo {PREFIX}config --revision {leader['header']['revision']} --yes")
    await work_memory_becomes("4MB")
    assert f"skip    {PREFIX}leader" in await store.shell(f"oarlock diff {PREFIX} --revision 0")
    await asyncio.sleep(TTL_SECONDS + 5)
    await write_replicated_row(hosts, "after the undo")
    assert await roles(hosts) == before
    assert (await store.get(f"{PREFIX}leader"))["kvs"] == leader["kvs"]


async def test_patroni_with_a_revoked_token_reports_the_cause(store: Store, hosts: Hosts) -> None:
    hosts[0].configure(await section_of_the_guide(store))
    await store.shell("oarlock token revoke patroni")
    hosts[0].start()
    assert await hosts[0].patroni.exit_code() == 1
    assert "authentication failed, invalid user ID or password" in hosts[0].log()
    assert await store.count(PREFIX) == 0


async def test_paused_cluster_moves_from_etcd_without_restarting_postgresql(tmp_path: Path) -> None:
    pause, resume = (found.split() for found in re.findall(r"Run `patronictl (.*)`", GUIDE["Patroni"]))
    async with idle_members(tmp_path, tls=True) as store, two_hosts(tmp_path, tmp_path / "ca.pem") as hosts:
        primary, replica = hosts
        with real_etcd.running(tmp_path / "etcd") as etcd:
            with EtcdClient(etcd.url) as client:
                add_user(client, "patroni", ("READWRITE", b"/service/", b"/service0"))
                enable_with_root(client)
            store.variables.update(ETCDCTL_USER="root", ETCDCTL_PASSWORD=PASSWORD)
            await start(hosts, f"etcd3: {{hosts: {etcd.endpoint}, username: patroni, password: {PASSWORD}}}")
            await write_replicated_row(hosts, "in etcd")
            await primary.patronictl("edit-config", "--force", "--set", "maximum_lag_on_failover=7654321")
            before = await roles(hosts)
            await primary.patronictl(*pause)
            for host in hosts:
                await host.stop()
            await store.shell(f"ETCDCTL_ENDPOINTS={etcd.url} ETCDCTL_CACERT= etcdctl snapshot save etcd.snapshot")

        await store.import_from_etcd()
        await write_replicated_row(hosts, "moving")
        assert "Authentication Status: true" in await store.shell("etcdctl auth status")
        section = store.localize(manual.code_blocks(GUIDE["Patroni"], "yaml")[0]).replace("TOKEN", PASSWORD)
        for host in hosts:
            host.configure(section)
            host.start()
        for host in hosts:
            await host.wait_for_status(pause=True)
        await until("the primary holds the leader key", lambda: "the leader with the lock" in primary.log())
        await primary.patronictl(*resume)
        await asyncio.sleep(TTL_SECONDS + 5)  # The imported leases expire in this time.
        assert await roles(hosts) == before
        assert "maximum_lag_on_failover: 7654321" in await primary.patronictl("show-config")

        await primary.crash()
        await replica.wait_for_status(role="primary", timeline=2)
        assert await replica.sql("SELECT item FROM orders ORDER BY item") == "in etcd\nmoving"
