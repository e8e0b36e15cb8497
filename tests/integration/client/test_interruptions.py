"""A cancellation, a timeout or Ctrl-C at any point of a lock's life leaves neither a holder nor a queue entry."""

import asyncio
import contextlib
import gc
import itertools
import os
import signal
import subprocess
import sys
import threading
import types
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import anyio
import httpx
import pytest
from tests.integration.support.shared_cluster import eventually, shared_cluster

import oarlock.client
from oarlock.client import AsyncClient, Client, Held, Lost

TTL = 600  # nothing that a test leaves behind expires during the test
KINDS = {
    "lock": lambda client, name: client.lock(name, ttl=TTL),
    "election": lambda client, name: client.election(name, "me", ttl=TTL),
    "lease": lambda client, name: client.lease(ttl=TTL),
}


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    with shared_cluster(tmp_path_factory.mktemp("cluster"), "m1") as shared:
        yield shared


async def cancelled_at(coroutine, cancels) -> bool:
    """Runs the coroutine as a task, and cancels it at each await whose number `cancels` accepts."""
    requested = False

    @types.coroutine
    def counted():
        nonlocal requested
        resume, value = coroutine.send, None
        for number in itertools.count():
            try:
                awaited = resume(value)
            except StopIteration:
                return
            if cancels(number):
                requested = True
                asyncio.current_task().cancel()
            try:
                resume, value = coroutine.send, (yield awaited)
            except BaseException as error:
                resume, value = coroutine.throw, error

    async def run():
        await counted()

    task = asyncio.create_task(run())
    await asyncio.wait([task])
    assert task.cancelled() == requested, f"the cancellation was swallowed or replaced: {task!r}"
    if not requested:
        task.result()
    return requested


@pytest.mark.parametrize("repeats", [0, 5], ids=["once", "repeatedly"])
@pytest.mark.parametrize("kind", KINDS)
async def test_cancellation_at_every_await_leaves_no_queue_entry_or_lease(member, kind, repeats):
    for point in itertools.count():
        async with AsyncClient(member.urls) as client:

            async def hold(client=client):
                async with KINDS[kind](client, "job"):
                    await asyncio.sleep(0)

            cancelled = await cancelled_at(hold(), lambda number, point=point: point <= number <= point + repeats)
            assert (member.entries("job"), member.leases()) == ([], []), f"after a cancellation at await {point}"
        if not cancelled:
            break
    assert point >= 3


@pytest.mark.parametrize("kind", KINDS)
async def test_canceling_all_tasks_at_any_iteration_leaves_no_queue_entry_or_lease(member, kind):
    """This reaches the awaits inside httpx, and also cancels the tasks that the client has started."""
    for iterations in itertools.count():
        async with AsyncClient(member.urls) as client:

            async def hold(client=client):
                async with KINDS[kind](client, "job"):
                    await asyncio.sleep(0)

            others, task = asyncio.all_tasks(), asyncio.create_task(hold())
            for _ in range(iterations):
                await asyncio.sleep(0.001)
            for one in asyncio.all_tasks() - others:
                one.cancel()
            await asyncio.wait([task])
            assert (member.entries("job"), member.leases()) == ([], []), f"after {iterations} iterations"
        if not task.cancelled():
            task.result()
            break


@pytest.mark.parametrize("kind", KINDS)
async def test_cancellation_undoes_a_request_that_was_already_applied(member, kind, monkeypatch):
    """The member has applied the first request, but the client is cancelled before it sees the response."""
    send, applied = httpx.AsyncHTTPTransport.handle_async_request, asyncio.Event()

    async def send_and_withhold_the_response(transport, request):
        monkeypatch.undo()
        assert (await send(transport, request)).is_success
        applied.set()
        await asyncio.Future()

    async with AsyncClient(member.urls) as client:
        monkeypatch.setattr(httpx.AsyncHTTPTransport, "handle_async_request", send_and_withhold_the_response)
        entering = asyncio.create_task(KINDS[kind](client, "job").__aenter__())
        await applied.wait()
        assert member.leases()
        entering.cancel()
        await asyncio.wait([entering])
        assert entering.cancelled()
        assert (member.entries("job"), member.leases()) == ([], [])


async def test_cancelled_calls_leave_no_connection_open(member):
    async with AsyncClient(member.urls) as client:
        await client.get("key")  # libuv reserves a descriptor when it first connects
    await asyncio.sleep(0.01)
    gc.collect()
    before = len(os.listdir("/dev/fd"))
    async with AsyncClient(member.urls) as client:
        for iterations in range(40):
            calls = [asyncio.create_task(client.get("key")) for _ in range(5)]
            for _ in range(iterations):
                await asyncio.sleep(0)
            for call in calls:
                call.cancel()
            await asyncio.wait(calls)
    await asyncio.sleep(0.01)
    gc.collect()
    assert len(os.listdir("/dev/fd")) <= before


async def test_a_child_task_fences_with_the_claim_of_its_own_block(member):
    async with AsyncClient(member.urls) as client:
        lock, holds, done = client.lock("job", ttl=TTL), asyncio.Event(), asyncio.Event()

        rejected = []

        async def first():
            async with lock:
                holds.set()
                await done.wait()
                with pytest.raises(Lost):
                    await asyncio.gather(client.put("fenced", "first", fence=lock))
                rejected.append(True)

        task = asyncio.create_task(first())
        await holds.wait()
        await client.run(client._calls.revoke(lock.id))
        async with lock:
            done.set()
            with pytest.raises(Lost):
                await task
            await asyncio.gather(client.put("fenced", "holder", fence=lock))
        assert ((await client.get("fenced")).text, lock.lost, rejected) == ("holder", False, [True])


@pytest.mark.long
@pytest.mark.parametrize("kind", ["lock", "election"])
async def test_cancelling_a_waiter_at_every_await_empties_the_queue(member, kind):
    """The last cancellations hit a waiter that has already received a 202 and resumed its queue entry."""
    async with AsyncClient(member.urls) as other, other.lock("job", ttl=TTL) as holder:
        resumed = []
        for point in itertools.count():
            async with AsyncClient(member.urls) as client:
                send = client._calls.send

                def noting(method, path, content=b"", headers=None, send=send, **options):
                    resumed.append("oarlock-queue-entry" in (headers or {}))
                    return send(method, path, content, headers, **options)

                client._calls.send = noting
                assert await cancelled_at(KINDS[kind](client, "job").__aenter__(), point.__eq__)
                assert [entry["token"] for entry in member.entries("job")] == [holder.token], f"at await {point}"
            if sum(resumed) >= 2:
                break


async def test_timeouts_of_asyncio_and_anyio_leave_the_queue(member):
    """An anyio cancel scope, as in Starlette, cancels every later await as well."""
    async with AsyncClient(member.urls) as client, client.lock("job", ttl=TTL):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(client.lock("job", ttl=TTL).__aenter__(), 0.2)
        with anyio.move_on_after(0.2):
            await client.lock("job", ttl=TTL).__aenter__()
        with pytest.raises(Held):
            await client.lock("job", ttl=TTL, wait=1.2).__aenter__()
        with anyio.move_on_after(0.5):
            async with client.lock("other", ttl=TTL):
                await anyio.sleep_forever()
        assert (len(member.entries("job")), member.entries("other")) == (1, [])


@pytest.mark.parametrize("closes_first", [False, True])
def test_the_end_of_asyncio_run_releases_the_locks_of_background_tasks(member, closes_first):
    async def main():
        client = AsyncClient(member.urls)

        async def hold():
            async with client.lock("job", ttl=TTL):
                await asyncio.Future()

        tasks = [asyncio.create_task(hold()) for _ in range(3)]
        await asyncio.to_thread(eventually, lambda: len(member.entries("job")) == len(tasks))
        if closes_first:
            await client.close()

    asyncio.run(main())
    assert member.entries("job") == []


@contextlib.contextmanager
def interrupt_at(point):
    """Raises KeyboardInterrupt at the given line among those that this thread executes in the client package."""
    package, lines, raised = str(Path(oarlock.client.__file__).parent), itertools.count(), []

    def trace(frame, event, argument):
        if not frame.f_code.co_filename.startswith(package):
            return None
        if event == "line" and next(lines) == point:
            raised.append(f"{frame.f_code.co_filename}:{frame.f_lineno}")
            raise KeyboardInterrupt
        return trace

    sys.settrace(trace)
    try:
        yield raised
    except KeyboardInterrupt:
        assert raised
    finally:
        sys.settrace(None)


def hold_interrupted(client, point):
    lock = client.lock("job", ttl=TTL, wait=0.01)
    with interrupt_at(point) as raised, client, contextlib.suppress(Held), lock:
        pass
    return raised


@pytest.mark.slow
@pytest.mark.parametrize("contended", [False, True])
def test_ctrl_c_at_every_line_leaves_no_queue_entry(member, contended):
    with Client(member.urls) as other, other.lock("job", ttl=TTL) if contended else contextlib.nullcontext():
        for point in itertools.count():
            client = Client(member.urls)
            with ThreadPoolExecutor(1) as thread:  # an exception from a trace function can corrupt sys.exc_info()
                raised = thread.submit(hold_interrupted, client, point).result()
            assert len(member.entries("job")) == contended, raised
            if not raised:
                break
    assert point > 100


@pytest.mark.parametrize("where", ["main thread", "daemon thread"])
def test_a_real_ctrl_c_removes_a_waiting_program_from_the_queue(member, where):
    wait = "Client(sys.argv[1]).lock('job').__enter__()"
    start = f"threading.Thread(target=lambda: {wait}, daemon=True).start(); time.sleep(100)"
    program = "import signal, sys, threading, time; from oarlock.client import Client\n"
    program += f"signal.signal(signal.SIGINT, signal.default_int_handler)\n{wait if where == 'main thread' else start}"
    with Client(member.urls) as client, client.lock("job", ttl=TTL):
        with subprocess.Popen([sys.executable, "-c", program, member.urls[0]], stderr=subprocess.DEVNULL) as waiter:
            try:
                eventually(lambda: len(member.entries("job")) == 2)
            finally:
                waiter.send_signal(signal.SIGINT)
        assert len(member.entries("job")) == 1


@pytest.mark.parametrize("kind", KINDS)
def test_a_loss_that_only_the_release_discovers_is_reported(member, kind):
    with Client(member.urls) as client, pytest.raises(Lost), KINDS[kind](client, "job") as held:
        assert client.run(client._calls.revoke(held.id))


@pytest.mark.long
def test_threads_that_share_one_lock_object_exclude_each_other(member):
    tokens, inside = [], []
    with Client(member.urls) as client:
        lock = client.lock("job", ttl=TTL)

        def work():
            for _ in range(5):
                with lock:
                    inside.append(lock.token)
                    client.put("fenced", "x", fence=lock)
                    tokens.append((inside.pop(), lock.token, len(inside)))

        threads = [threading.Thread(target=work) for _ in range(4)]
        [thread.start() for thread in threads]
        [thread.join() for thread in threads]
    assert tokens == [(token, token, 0) for token in sorted({token for token, *_ in tokens})]
    assert (len(tokens), member.entries("job")) == (20, [])
