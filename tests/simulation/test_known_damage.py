"""Known damage fails only the requests that need the damaged data. See safety rule 51 (damage never spreads)."""

from collections.abc import Iterator
from contextlib import contextmanager
from mmap import PAGESIZE

import pytest
from tests.simulation.damage_support import KEY, condition, driver, flip, get, is_rejected, put, restart, started
from tests.simulation.scripted import ScriptedCluster, running_cluster
from tests.support.disk.page_damage import Damage, pages_of

from oarlock import Machine, Table, command, query
from oarlock.kv.encoding import escape
from oarlock.kv.leases.leases import LEASE_RECORDS, pack
from oarlock.runtime.settings import RetainSnapshots
from oarlock.typed import TypedMachine


def wait_until_damaged(cluster: ScriptedCluster) -> None:
    cluster.until(lambda: all(condition(member) == "damaged" for member in cluster.members))
    cluster.sleep(2)


def test_write_that_needs_the_damage_fails_alone_even_in_a_batch_and_after_a_restart() -> None:
    with started(1) as cluster:
        flip(member := cluster.leader, KEY)
        assert is_rejected(get(cluster, member))
        for round_number in range(2):
            wait_until_damaged(cluster)
            requests = [("PUT", "filler7"), ("PUT", "account"), ("PUT", "account-new"), ("DELETE", "account")]
            requests.append(("PUT", f"new{round_number}"))
            calls = [
                cluster.send(member, method, f"/v1/kv/{key}", b"" if method == "DELETE" else b"x")
                for method, key in requests
            ]
            cluster.until(lambda: all(call.response is not None for call in calls))  # noqa: B023
            assert [is_rejected(call) for call in calls] == [False, True, True, True, False]
            assert (get(cluster, member, "filler7").response.body, member.node.ready) == (b"x", True)
            assert get(cluster, member, f"new{round_number}").status == 200
            member.kill()
            restart(cluster, member)


def test_forwarded_write_that_needs_the_damage_fails_alone() -> None:
    with started(scrub_seconds=1440.0) as cluster:
        for member in cluster.members:
            flip(member, KEY)
        assert is_rejected(get(cluster, cluster.leader))
        wait_until_damaged(cluster)
        follower = cluster.followers[0]
        assert is_rejected(cluster.call(follower, "PUT", "/v1/kv/account", b"x"))
        assert cluster.call(follower, "PUT", "/v1/kv/other", b"x").status == 201
        assert [get(cluster, member, "other").status for member in cluster.members] == [200] * 3


def test_writes_need_no_trial_after_the_repair() -> None:
    with started(1, snapshots=True) as cluster:
        damaged = flip(member := cluster.leader, KEY)
        assert is_rejected(get(cluster, member))
        cluster.until(lambda: not damaged.exists())
        put(cluster, "account")
        assert not driver(member).replica.writes.needs_trial


@pytest.mark.parametrize("part", ["key", "lease"])
def test_lease_that_needs_the_damage_does_not_keep_other_leases_from_expiring(part: str) -> None:
    with started(1) as cluster:
        member, leases = cluster.leader, {}
        for key in ("a-held", *(f"held{number}" for number in range(6))):
            leases[key] = cluster.call(member, "POST", "/v1/leases", {"ttl_seconds": 40}).json["lease"]
            assert cluster.call(member, "PUT", f"/v1/kv/{key}?lease={leases[key]}", b"x").status == 201
        cluster.on(member, lambda node: node.driver.state.checkpoints.take())  # A restart must keep the damage.
        if part == "key":
            flip(member, escape(b"a-held"))
        else:
            with driver(member).environment.reader() as trees:
                record = bytes(LEASE_RECORDS.get(trees, pack(int(leases["a-held"], 16))))
            flip(member, record)
        assert is_rejected(
            cluster.call(member, "GET", "/v1/kv/a-held" if part == "key" else f"/v1/leases/{leases['a-held']}")
        )
        wait_until_damaged(cluster)
        member.kill()  # The next leader must load the leases despite the damage.
        restart(cluster, member)
        cluster.sleep(50)
        damaged, *others = [get(cluster, member, key).status for key in leases]
        assert damaged == (503 if part == "key" else 200)
        assert others.count(404) >= 4, "only the two neighbors of a damaged record can need it"
        put(cluster, "other")


class Pages(Machine):
    pages: Table[str, str]

    @command
    def write(self, name: str, text: str) -> None:
        self.pages[name] = text

    @command
    def append(self, name: str, text: str) -> None:
        self.pages[name] += text

    @query
    def read(self, name: str) -> str:
        return self.pages[name]


@contextmanager
def damaged_pages(content: bytes) -> Iterator[ScriptedCluster]:
    with running_cluster(
        1, 1, lambda _: TypedMachine(Pages), retain_snapshots=RetainSnapshots.NEVER, temporary_snapshot_seconds=2.0
    ) as cluster:
        member = cluster.leader
        for name in ("damaged-name", *(f"page{number}" for number in range(20))):
            text = "damaged-text" if name == "damaged-name" else "v" * 3000
            assert cluster.call(member, "POST", "/v1/commands/write", {"name": name, "text": text}).status == 200
        cluster.until(
            lambda: driver(member).data.log_tail.first_index > 3 and not driver(member).data.snapshots.inventory.metas,
            90,
        )
        flip(member, content)
        assert is_rejected(cluster.call(member, "GET", "/v1/queries/read?name=damaged-name"))
        wait_until_damaged(cluster)
        yield cluster


@pytest.mark.parametrize("content", [b"damaged-text", b"damaged-name"])
def test_command_that_needs_a_damaged_row_fails_alone(content: bytes) -> None:
    with damaged_pages(content) as cluster:
        member = cluster.leader
        requests = [("append", "page5"), ("write", "damaged-name"), ("append", "damaged-name"), ("write", "page6")]
        calls = [
            cluster.send(member, "POST", f"/v1/commands/{verb}", {"name": name, "text": "x"}) for verb, name in requests
        ]
        cluster.until(lambda: all(call.response is not None for call in calls))
        assert [is_rejected(call) for call in calls] == [False, True, True, False]
        assert cluster.call(member, "GET", "/v1/queries/read?name=page6").json["result"] == "x"


def test_commands_and_queries_that_need_a_damaged_page_fail_alone() -> None:
    with damaged_pages(b"damaged-text") as cluster:
        member, names = cluster.leader, [f"row{number:02}" for number in range(40)]
        for name in names:
            assert cluster.call(member, "POST", "/v1/commands/write", {"name": name, "text": "v" * 900}).status == 200
        cluster.on(member, lambda node: node.driver.state.checkpoints.take())
        path = driver(member).environment.path
        member.kill()
        leaf = [page for page in pages_of(path.read_bytes()) if page[:2] == ("rows", "leaf")][-5]
        Damage(leaf, "zeroed", ((leaf.number * PAGESIZE, bytes(PAGESIZE)),)).write_to(path)
        restart(cluster, member)
        wait_until_damaged(cluster)
        reads = [cluster.call(member, "GET", f"/v1/queries/read?name={name}") for name in names]
        writes = [cluster.call(member, "POST", "/v1/commands/append", {"name": name, "text": "x"}) for name in names]
        for calls in (reads, writes):
            assert all(call.status == 200 or is_rejected(call) for call in calls)
            assert 0 < sum(map(is_rejected, calls)) < len(names) / 2
