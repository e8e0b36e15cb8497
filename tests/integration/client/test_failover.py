"""Calls, waiters and watches leave a frozen member, and report wrong addresses and replaced clusters."""

import asyncio
import functools
import http.server
import logging
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.integration.support.shared_cluster import eventually, frozen, shared_cluster
from tests.support.process_cluster import free_ports
from tests.support.releases import V0_7_0, python

from oarlock.client import AsyncClient, Client, Compacted, Error, Held, Lost


@pytest.fixture(scope="module")
def three(tmp_path_factory):
    with shared_cluster(tmp_path_factory.mktemp("cluster"), "m1", "m2", "m3") as shared:
        yield shared


@pytest.fixture
def pool():
    pool = ThreadPoolExecutor(4)
    yield pool
    pool.shutdown(wait=False)


def urls(*members):
    return [member.client_url for member in members]


@pytest.mark.long
def test_a_call_succeeds_within_its_timeout_although_the_first_member_is_frozen(three):
    leader, follower, other = three.by_role()

    async def asynchronously():
        async with AsyncClient(urls(follower, leader, other), timeout=4) as store:
            return await store.get("once")

    with frozen(follower), Client(urls(follower, leader, other), timeout=4) as store:
        store.put("once", "x")
        assert asyncio.run(asynchronously()).text == "x"
    with Client(follower.client_url) as store:  # the thawed member has now read the first attempt
        assert store.get("once").version == 1


def hold(store, name):
    with store.lock(name, ttl=60) as lock:
        return lock.token


def test_a_waiter_keeps_its_queue_position_when_its_member_freezes(three, pool):
    leader, follower, other = three.by_role()
    with Client(urls(leader)) as store, Client(urls(follower, other)) as moving:
        with store.lock("job", ttl=60):
            first = pool.submit(hold, moving, "job")
            eventually(lambda: len(three.entries("job")) == 2)
            second = pool.submit(hold, store, "job")
            eventually(lambda: len(three.entries("job")) == 3)
            queued = [entry["token"] for entry in three.entries("job")[1:]]
            freezing = frozen(follower)
            freezing.__enter__()
        try:
            assert [first.result(30), second.result(30)] == queued
        finally:
            freezing.__exit__(None, None, None)


def test_watch_leaves_a_frozen_member_before_the_default_progress_interval(three, pool):
    leader, follower, other = three.by_role()
    with Client(urls(leader)) as store, Client(urls(follower, other)) as watching:
        changes = watching.watch("moved", since=store.put("moved", "before"))
        assert next(changes).text == "before"
        with frozen(follower):
            store.put("moved", "after")
            assert pool.submit(next, changes).result(9).text == "after"


def test_a_lock_request_that_a_frozen_member_applies_late_is_undone(three):
    leader, follower, _ = three.by_role()
    with Client(urls(follower), timeout=0.6) as store, Client(urls(leader)) as other:
        revision = other.put("marker", "x")
        with frozen(follower), pytest.raises(Error) as failure:
            store.lock("late", ttl=600, wait=0).__enter__()
        assert (failure.value.code, failure.value.outcome) == ("unreachable", "unknown")
        changes = other.watch(prefix="late/", since=revision)
        assert [next(changes).type, next(changes).type] == ["put", "delete"]


@pytest.fixture
def web_server(tmp_path):
    """Serves a 404 page below /missing, and a page with status 200 for everything else, as a single-page site does."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def respond(self):
            self.send_error(404 if self.path.startswith("/missing") else 200)

        do_GET = do_PUT = do_POST = do_DELETE = respond

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


CALLS = {
    "get": lambda store: store.get("present"),
    "delete": lambda store: store.delete("absent"),
    "list": lambda store: store.list("present"),
    "leader": lambda store: store.leader("nobody"),
    "lock": lambda store: hold(store, "free"),
    "revoke": lambda store: store.run(store._calls.revoke("1")),
    "watch": lambda store: next(store.watch("present", since=1)),
    "watch current": lambda store: next(store.watch("present", current=True)),
}


@pytest.mark.parametrize("call", CALLS)
def test_a_wrong_address_is_an_error_that_names_it_unless_another_endpoint_works(three, web_server, call):
    member = three.by_role()[0]
    with Client(member.client_url) as store:
        store.put("present", "x")
    closed = f"http://127.0.0.1:{free_ports(1)[0]}"
    for wrong in (
        closed,
        member.ops_url,
        member.peer_url,
        f"{member.client_url}/v1",
        web_server,
        f"{web_server}/missing",
    ):
        with_password = wrong.replace("://", "://user:secret@")
        with Client(with_password, timeout=0.3 if wrong == closed else 10) as store, pytest.raises(Error) as failure:
            CALLS[call](store)
        assert wrong in str(failure.value)
        assert "secret" not in str(failure.value)
        with Client(wrong, member.client_url) as store:
            CALLS[call](store)


def replace_cluster(shared):
    """Starts an empty cluster at the same address."""
    cluster, (member,) = shared.cluster, shared.cluster.members.values()
    member.kill()
    member.wipe()
    member.start()
    shared.runner.run(cluster.answering(member.name))
    request = {"request_id": "again", "cluster_id": "test", "min_voters": 1}
    shared.runner.run(cluster.http.post(f"{member.peer_url}/admin/bootstrap", json=request)).raise_for_status()


@pytest.mark.parametrize("new_revisions", [1, 3, 9], ids=["behind", "equal", "ahead"])
def test_a_watch_notices_a_different_cluster(tmp_path, new_revisions):
    with shared_cluster(tmp_path, "m1") as one, Client(one.urls) as store:
        for key in ("app/same-revision", "app/gone", "app/gone"):
            store.put(key, "old")
        plain, current = store.watch(prefix="app/", since=3), store.watch(prefix="app/", current=True)
        assert [next(plain).text, next(current).text, next(current).text] == ["old"] * 3
        replace_cluster(one)
        for key in ["app/same-revision"] + ["other"] * (new_revisions - 1):
            store.put(key, "new")
        with pytest.raises(Compacted) as failure:
            next(plain)
        assert failure.value.code == "cluster_changed"
        events = [(change.type, change.key, change.text) for change in (next(current), next(current))]
        assert events == [("delete", "app/gone", ""), ("put", "app/same-revision", "new")]


def test_a_client_follows_a_replaced_cluster_without_its_lock(tmp_path):
    with shared_cluster(tmp_path, "m1") as one, Client(one.urls) as store, Client(one.urls) as other:
        old = store.lock("job", ttl=600).__enter__()
        replace_cluster(one)
        with other.lock("job") as new:
            assert new.token == old.token
            for call in (lambda: store.put("a", "stale", fence=old), lambda: old.__exit__(None, None, None)):
                with pytest.raises(Lost):
                    call()
            store.put("b", "followed")
        assert [item.key for item in other.list()] == ["b"]


def test_waiters_and_watches_outlast_an_outage_and_log_it(tmp_path, pool, caplog):
    caplog.set_level(logging.WARNING, "oarlock.client")
    with shared_cluster(tmp_path, "m1") as one, Client(one.urls, timeout=1) as store, Client(one.urls) as patient:
        changes = store.watch("key", since=patient.put("key", "before"))
        next(changes)
        change = pool.submit(next, changes)
        with patient.lock("job", ttl=600):
            waiter = pool.submit(hold, store, "job")
            eventually(lambda: len(one.entries("job")) == 2)
            one.cluster.members["m1"].kill()
            eventually(lambda: "Still waiting" in caplog.text and "watch keeps retrying" in caplog.text)
            one.cluster.members["m1"].start()
            eventually(functools.partial(patient.put, "key", "after"))
        assert (change.result(30).text, waiter.result(30) > 0) == ("after", True)


@pytest.mark.long
def test_the_client_waits_and_watches_on_a_member_of_the_previous_release(tmp_path, pool):
    with shared_cluster(tmp_path, "m1", python=python(V0_7_0, tmp_path / "released")) as one, Client(one.urls) as store:
        changes = store.watch("key", since=store.put("key", "before"))
        next(changes)
        change = pool.submit(next, changes)
        with store.lock("a/b", ttl=60):
            waiter = pool.submit(hold, store, "a/b")
            eventually(lambda: len(one.entries("a%2Fb")) == 2)
            queued = one.entries("a%2Fb")
            with pytest.raises(Held):
                store.lock("a/b", wait=3).__enter__()
            assert one.entries("a%2Fb") == queued
        store.put("key", "after")
        assert (waiter.result(30), change.result(30).text) == (queued[1]["token"], "after")
        replace_cluster(one)
        with pytest.raises(Compacted, match="was replaced"):
            next(changes)


@pytest.mark.slow
def test_a_transaction_sets_a_ttl_on_a_member_of_release_0_7(tmp_path):
    with shared_cluster(tmp_path, "m1", python=python(V0_7_0, tmp_path / "released")) as one, Client(one.urls) as store:

        @store.transaction
        def start_session(t):
            if "other" not in t:
                store.put("other", "1")  # The first attempt conflicts.
            t.put("session", "active", ttl=600)

        start_session()
        assert store.run(store._calls.leases()) == [{"lease": store.get("session").lease, "ttl_seconds": 600}]
        lease = store.get("session").lease
        store.transaction(lambda t: t.__setitem__("session", "idle"))()
        assert store.get("session")[1::3] == (b"idle", lease)
