"""Uses both clients as an application does, against `LocalStore`: listings, cancellation, transactions and logs."""

import asyncio
import contextlib
import copy
import logging
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path

import httpx
import pytest
from tests.support import manual
from tests.support.waiting import wait_until

from oarlock.client import AsyncClient, Canceled, Cancellation, Client, Compacted, Error, Lost, watches
from oarlock.client.txn_buffer import TxnBuffer
from oarlock.testing import LocalStore

PATIENCE_SECONDS = 20


@pytest.fixture
def local() -> Iterator[LocalStore]:
    with LocalStore() as local:
        yield local


@pytest.fixture
def store(local: LocalStore) -> Iterator[Client]:
    with Client(local.url) as store:
        yield store


@pytest.fixture
def silent(monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """A server that never responds. The client would wait for it for longer than any test."""
    monkeypatch.setattr(watches, "QUIET_SECONDS", 3600)
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(PATIENCE_SECONDS)
        yield server


def url_of(server: socket.socket) -> str:
    return f"http://127.0.0.1:{server.getsockname()[1]}"


def wait_for_queue(store: Client, length: int) -> None:
    wait_until(lambda: len(store.list("locks/a/")) == length, "the queue has a different length")


# -- listings and watches


async def test_listing_is_a_list_with_the_revision_of_the_read(local: LocalStore, store: Client) -> None:
    written, revision = store.put("config/a", "1"), store.put("other", "1")
    async with AsyncClient(local.url) as other:
        listings = [store.list("config/"), await other.list("config/"), copy.deepcopy(store.list("c"))]
    for listing in listings:
        assert (listing, listing.revision) == ([store.get("config/a")], revision)
    assert (store.list("none/"), store.list("none/").revision) == ([], revision)
    assert store.list(revision=written).revision == written


def test_cancellation_ends_a_watch_and_leaves_the_client_open(store: Client, monkeypatch) -> None:
    monkeypatch.setitem(watches.HEADERS, "oarlock-heartbeat", "60")  # A heartbeat must not end the wait.
    monkeypatch.setattr(watches, "QUIET_SECONDS", 3600)
    stop, changes = Cancellation(), []
    watch = store.watch(prefix="", since=store.put("a", "1"), cancel=stop)
    with ThreadPoolExecutor() as pool:
        watching = pool.submit(lambda: [changes.append(change) for change in watch])
        wait_until(lambda: changes, "no change has arrived")
        stop.cancel()
        watching.result(5)
    assert store.get("a").text == "1"
    assert list(store.watch(prefix="", current=True, cancel=stop)) == []


async def test_canceled_watch_yields_no_buffered_change(local: LocalStore, store: Client) -> None:
    store.transaction(lambda t: [t.put(key, "") for key in "abc"])()
    stop = Cancellation()
    assert [stop.cancel() for _ in store.watch(prefix="", current=True, cancel=stop)] == [None]
    stop = Cancellation()
    async with AsyncClient(local.url) as other:
        assert [stop.cancel() async for _ in other.watch(prefix="", current=True, cancel=stop)] == [None]


async def test_a_watch_that_stops_within_a_revision_loses_no_change(local: LocalStore, store: Client) -> None:
    store.transaction(lambda t: [t.put(key, "") for key in "abc"])()
    first = next(store.watch(prefix="", since=1))
    store.put("later", "")
    stop = Cancellation()
    assert [stop.cancel() or one.key for one in store.watch(prefix="", since=first.revision, cancel=stop)] == [*"abc"]
    stop = Cancellation()
    async with AsyncClient(local.url) as other:
        assert [stop.cancel() or one.key async for one in other.watch(prefix="", since=1, cancel=stop)] == [*"abc"]


def test_a_watch_rejects_a_start_that_would_skip_changes(local: LocalStore, store: Client) -> None:
    revision = store.put("a", "1")
    with pytest.raises(TypeError, match="either since or current"):
        next(store.watch("a", since=revision, current=True))
    with pytest.raises(Compacted) as failure:
        next(store.watch("a", since=revision + 2))
    assert failure.value.code == "cluster_changed"
    with httpx.Client(base_url=local.url, trust_env=False) as http:
        for last, status in ((revision, 200), (revision + 1, 410)):
            with http.stream("GET", "/v1/watch?key=a", headers={"last-event-id": str(last)}) as response:
                assert response.status_code == status


async def test_only_delete_all_deletes_every_key(local: LocalStore, store: Client) -> None:
    async with AsyncClient(local.url) as other:
        store.put("a", "1")
        with pytest.raises(ValueError, match="delete_all"):
            store.delete_prefix("")
        with pytest.raises(ValueError, match="delete_all"):
            await other.delete_prefix("")
        assert await other.delete_all() == 1
    store.put("a", "1")
    assert (store.delete_all(), store.list()) == (1, [])


@pytest.mark.parametrize("current", [False, True])
def test_cancellation_ends_a_watch_on_a_silent_member(silent: socket.socket, current: bool) -> None:
    stop = Cancellation()
    with Client(url_of(silent), timeout=3600) as store, ThreadPoolExecutor() as pool:
        watching = pool.submit(list, store.watch("a", current=current, cancel=stop))
        with silent.accept()[0] as connection:
            assert connection.recv(3) == b"GET"
            stop.cancel()
            assert watching.result(PATIENCE_SECONDS) == []


async def test_another_thread_ends_an_async_watch_on_a_silent_member(silent: socket.socket) -> None:
    stop = Cancellation()

    def cancel_after_connect() -> None:
        with silent.accept()[0] as connection:
            stop.cancel()
            while connection.recv(1000):
                pass

    async with AsyncClient(url_of(silent), timeout=3600) as store, asyncio.timeout(PATIENCE_SECONDS):
        canceling = asyncio.create_task(asyncio.to_thread(cancel_after_connect))
        assert [change async for change in store.watch("a", cancel=stop)] == []
        await canceling
    assert not asyncio.current_task().cancelling()


def test_an_event_is_rejected_as_a_cancellation(store: Client) -> None:
    with pytest.raises(TypeError, match="Cancellation, not Event"):
        store.lock("locks/a", cancel=threading.Event())


# -- locks


def test_cancellation_removes_a_waiter_and_spares_the_holder(store: Client) -> None:
    stop = Cancellation()
    with store.lock("locks/a", cancel=stop) as held, ThreadPoolExecutor() as pool:
        waiting = pool.submit(store.election("locks/a", "standby", cancel=stop).__enter__)
        wait_for_queue(store, 2)
        stop.cancel()
        assert isinstance(waiting.exception(PATIENCE_SECONDS), Canceled)
        assert [item.lease for item in store.list("locks/a/")] == [held.id]
        store.put("a", "1", fence=held)
    revision = store.list().revision
    with pytest.raises(Canceled), store.lock("locks/a", cancel=stop):
        pytest.fail("a canceled call must not acquire a free lock")
    assert store.list().revision == revision


async def test_another_thread_removes_an_async_waiter(local: LocalStore, store: Client) -> None:
    stop = Cancellation()
    with store.lock("locks/a") as held:
        async with AsyncClient(local.url) as other:
            waiting = asyncio.create_task(other.lock("locks/a", cancel=stop).__aenter__())
            await asyncio.to_thread(lambda: (wait_for_queue(store, 2), stop.cancel()))
            with pytest.raises(Canceled):
                await waiting
            assert [item.lease for item in await other.list("locks/a/")] == [held.id]


# -- transactions


def test_fenced_transaction_fails_after_its_lock_has_expired(local: LocalStore, store: Client) -> None:
    lock = store.lock("locks/a", ttl=600)

    @store.transaction(fence=lock)
    def write(t, value):
        t["a"] = value

    with pytest.raises(TypeError, match="held"):
        write(0)
    with lock:
        write(1)
    lock.__enter__()
    write(2)
    assert store.transaction(lambda t: t["a"], fence=lock)() == "2"
    local.expire_lock("locks/a")
    assert lock.lost
    for call in (
        lambda: write(3),
        store.transaction(lambda t: t["a"], fence=lock),
        lambda: lock.__exit__(None, None, None),
    ):
        with pytest.raises(Lost):
            call()
    assert store.get("a").text == "2"


async def test_async_transaction_is_fenced_and_keeps_a_lease(local: LocalStore) -> None:
    async def increment(t):
        t.put("a", int(await t.get("a", "0")) + 1, keep_lease=True)

    async with AsyncClient(local.url) as store:
        await store.put("a", "1", ttl=600)
        lease = (await store.get("a")).lease
        term = await store.election("locks/a", "me", ttl=600).__aenter__()
        await store.transaction(increment, fence=term)()
        local.expire_lease(term)
        assert term.lost
        for call in (store.transaction(fence=term)(increment), lambda: term.__aexit__(None, None, None)):
            with pytest.raises(Lost):
                await call()
        assert (await store.get("a"))[1::3] == (b"2", lease)


def test_transaction_sets_and_keeps_leases(local: LocalStore, store: Client, caplog) -> None:
    for key in ("kept", "detached"):
        store.put(key, "0", ttl=600)
    kept = store.get("kept").lease

    def write(t):
        t.put("kept", 1, keep_lease=True)
        t.put("attached", 0, lease=lease)
        t.put("attached", 1, keep_lease=True)
        t.put("detached", t["detached"])

    with store.lease(ttl=600) as lease:
        store.transaction(write)()
        leases = {item.key: item.lease for item in store.list() if item.lease}
        assert leases == {"kept": kept, "attached": lease.id}
    local.expire_lease(kept)
    assert [item.key for item in store.list()] == ["detached"]
    store.put("kept", "0")
    with pytest.raises(Lost):
        store.transaction(write)()
    assert not [record for record in caplog.records if record.name == "oarlock.client"]


def test_transaction_does_not_revive_an_expired_key_as_a_permanent_one(local: LocalStore, store: Client) -> None:
    store.put("a", "5", ttl=600)

    @store.transaction
    def increment(t):
        t.put("a", int(t.get("a", "0")) + 1, keep_lease=True)
        t["b"] = 1
        if item := store.get("a"):
            local.expire_lease(item.lease)

    with pytest.raises(KeyError, match="no lease to keep"):
        increment()
    assert store.list() == []


def test_a_ttl_in_a_transaction_leaves_only_the_lease_of_its_key(local: LocalStore, store: Client) -> None:
    @store.transaction
    def start_counter(t):
        if "other" not in t:
            store.put("other", "1")
        t.put("a", 0, ttl=600)
        t.put("a", 1, keep_lease=True)

    for _ in range(3):
        start_counter()
    with store.lock("job") as lock:
        pass
    with pytest.raises(Lost):
        store.transaction(lambda t: t.put("b", 0, ttl=600), fence=lock)()
    assert store.run(store._calls.leases()) == [{"lease": store.get("a").lease, "ttl_seconds": 600}]


def test_an_assignment_keeps_the_lease_of_a_key(store: Client) -> None:
    for key in ("read", "unread", "deleted"):
        store.put(key, "1", ttl=600)
    store.put("permanent", "1")
    before, runs = {item.key: item.lease for item in store.list()}, []

    @store.transaction
    def assign(t):
        runs.append(t["read"])
        del t["deleted"]
        t.put("counter", 0, ttl=600)
        for key in (*before, "new", "counter"):
            t[key] = 2

    assign()
    after = {item.key: item.lease for item in store.list() if item.text == "2"}
    assert after.pop("counter")
    assert (after, len(runs)) == (before | {"deleted": "", "new": ""}, 1)


def test_an_assignment_follows_a_lease_that_changes_before_the_commit(local: LocalStore, store: Client) -> None:
    store.put("expires", "1", ttl=600)
    draft, leased = TxnBuffer(), store.get("expires").lease
    draft.assign("expires", "2")
    draft.assign("gains", "2")
    draft.assumed_leases["expires"] = leased
    local.expire_lease(leased)
    store.put("gains", "1", ttl=600)
    gained = store.get("gains").lease
    assert store.run(store._calls.commit(draft, {}))
    assert [(item.text, item.lease) for item in store.list()] == [("2", ""), ("2", gained)]


def test_an_assignment_to_the_key_of_a_lock_does_not_release_it(store: Client) -> None:
    with store.lock("job") as lock:
        (entry,) = store.list("job/")
        store.transaction(lambda t: t.__setitem__(entry.key, f"{t.get(entry.key)}: read first"), fence=lock)()
        store.transaction(lambda t: t.__setitem__(entry.key, "not fenced"))()
        with pytest.raises(Error, match="would release the lock"):  # The commit first assumes that there is no lease.
            store.transaction(lambda t: t.__setitem__(entry.key, "not read"), fence=lock)()
        store.put("still held", "", fence=lock)


@pytest.mark.parametrize("value", [None, True, {"debug": True}, [1], object()], ids=lambda value: type(value).__name__)
def test_a_transaction_stores_only_text_bytes_and_numbers(value: object) -> None:
    draft = TxnBuffer()
    with pytest.raises(TypeError, match="only str, bytes and numbers"):
        draft.assign("a", value)
    for number in (1, 1.5, Decimal("0.10")):
        draft.assign("a", number)
        assert draft.text("a") == str(number)


async def test_a_transaction_rejects_a_function_that_it_cannot_run(local: LocalStore, store: Client) -> None:
    def plain(t):
        t["a"] = 1

    async def coroutine(t):
        t["a"] = 1

    def generator(t):
        yield plain(t)

    async def async_generator(t):
        yield plain(t)

    async def forgets_await(t):
        t["b"] = 1
        return coroutine(t)

    for work in (coroutine, generator, async_generator):
        with pytest.raises(TypeError):
            store.transaction(work)
        with pytest.raises(TypeError):
            store.transaction(lambda t, work=work: plain(t) or work(t))()
    async with AsyncClient(local.url) as other:
        for work in (plain, generator, async_generator, forgets_await):
            with pytest.raises(TypeError):
                await other.transaction(work)()
        assert store.list() == []
        await other.transaction(lambda t: coroutine(t))()
    assert list(store.transaction(lambda t: (letter for letter in t["a"]))()) == ["1"]


def test_a_transaction_cannot_be_used_after_its_function(store: Client) -> None:
    t = store.transaction(lambda t: t.put("a", 1) or t)()
    for use in (t.get, t.__delitem__, lambda key: t.put(key, 2), lambda key: t.__setitem__(key, 2)):
        with pytest.raises(RuntimeError, match="has ended"):
            use("a")


@pytest.mark.parametrize("is_empty", [False, True])
def test_concurrent_first_reads_of_a_transaction_see_one_revision(store: Client, is_empty: bool) -> None:
    if not is_empty:
        store.put("other", "1")
    draft = TxnBuffer()

    def overtaken():
        """This read starts first, but reaches the store after another read and a write."""
        steps = store._calls.read_into(draft, "b")
        step = next(steps)
        store.run(store._calls.read_into(draft, "a"))
        store.transaction(lambda t: [t.put(key, 1) for key in "ab"])()
        with contextlib.suppress(StopIteration):
            while True:
                step = steps.send((yield step))

    store.run(overtaken())
    assert draft.read == {"a": None, "b": None}


# -- logs


@pytest.mark.parametrize("level", [logging.INFO, logging.DEBUG])
async def test_only_the_requests_of_the_application_are_logged_at_info(local: LocalStore, caplog, level: int) -> None:
    caplog.set_level(level)
    async with AsyncClient(local.url) as other, other.lock("locks/a"):
        with Client(local.url) as store:
            next(store.watch("a", since=store.put("a", "1")))
        httpx.get(f"{local.url}/v1/status", trust_env=False)  # noqa: ASYNC210  # in the same context
    assert [record.levelno for record in caplog.records if record.name == "httpx"] == [logging.INFO]


# -- the store


def test_stores_are_independent_and_leave_nothing_behind(store: Client, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    access_log = logging.getLogger("uvicorn.access")
    monkeypatch.setattr(access_log, "propagate", True)
    store.put("a", "1")
    with LocalStore() as second, Client(second.url) as other:
        assert other.list() == []
        watch = other.watch("b", since=other.put("b", "1"))
        next(watch)  # An open watch must not prevent the stop.
    second.close()
    assert (list(tmp_path.iterdir()), access_log.propagate) == ([], True)
    with pytest.raises(httpx.ConnectError):
        httpx.get(second.url, trust_env=False)


def test_expiry_of_something_absent_is_an_error(local: LocalStore) -> None:
    for expire, name in ((local.expire_lock, "locks/a"), (local.expire_lease, "1234"), (local.expire_lease, "")):
        with pytest.raises(LookupError):
            expire(name)


def test_fixture_of_the_guide_works_under_xdist(tmp_path: Path, edition: manual.Edition) -> None:
    (block,) = manual.code_blocks(manual.sections(edition.page("use/python.md"))["Test your application"], "python")
    for name in ("one", "two"):
        (tmp_path / f"test_{name}.py").write_text(block)
    command = [sys.executable, "-m", "pytest", "-n2", "-Werror", "-p", "no:schemathesis", "-p", "no:asyncio"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert "2 passed" in done.stdout, done.stdout + done.stderr


def test_frozen_clock_is_reported_instead_of_hanging_the_start(monkeypatch) -> None:
    monkeypatch.setattr(asyncio.SelectorEventLoop, "time", lambda _: 1.0)
    with pytest.raises(RuntimeError, match="real_asyncio=True"):
        LocalStore()
