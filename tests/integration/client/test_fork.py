"""A forked child never uses, renews or releases the connections, leases and locks of its parent."""

import asyncio
import socket
import subprocess
import sys
import textwrap
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from tests.integration.support.shared_cluster import eventually, shared_cluster

from oarlock.client import AsyncClient

HEAD = """
import asyncio, gc, multiprocessing, os, sys, time
from oarlock.client import AsyncClient, Client, Error, Held, Lost
URL = os.environ["URL"]

def raises(kind, call, *arguments, **named):
    try:
        call(*arguments, **named)
    except kind:
        return True
    return False

def succeeded(pid):
    return os.waitpid(pid, 0)[1] == 0
"""


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    with shared_cluster(tmp_path_factory.mktemp("cluster"), "m1") as shared:
        yield shared


def run(member, program):
    """The program runs in its own process, because forking pytest would copy its threads and its capture."""
    command = [sys.executable, "-c", HEAD + textwrap.dedent(program)]
    done = subprocess.run(command, env={"URL": member.urls[0]}, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr


def test_a_process_pool_gets_its_own_responses(member):
    run(
        member,
        """
        store = Client(URL)
        store.put("warm", "up")

        def work(number):
            for attempt in range(25):
                store.put(f"pool/{number}", f"{number}.{attempt}")
                assert store.get(f"pool/{number}").text == f"{number}.{attempt}"
            store.put("pool/once", str(number), if_revision=0)

        with multiprocessing.get_context("fork").Pool(4) as pool:
            results = [pool.apply_async(work, [number]) for number in range(4)]
            assert sorted(raises(Error, result.get) for result in results) == [False, True, True, True]
        assert store.get("warm").text == "up"
        """,
    )


def test_a_child_that_leaves_the_block_and_exits_releases_nothing(member):
    run(
        member,
        """
        sys.excepthook = lambda *error: os._exit(0) if error[0] is Lost and not child else sys.__excepthook__(*error)
        with Client(URL) as store, store.lease(60) as lease, store.election("job", "parent", ttl=60) as term:
            store.put("leased", "x", lease=lease)
            child = os.fork()
            if child:
                assert succeeded(child)
                assert (store.leader("job"), store.get("leased").text, term.lost) == ("parent", "x", False)
            else:
                assert term.lost and lease.lost
                assert raises(Lost, store.put, "a", "b", fence=term)
                assert raises(Lost, store.put, "a", "b", lease=lease)
                assert raises(Lost, term.proclaim, "child")
                assert raises(Held, store.lock("job", wait=0).__enter__)
                with store.lock("own") as own:
                    store.put("a", "b", fence=own)
        assert child, "the child must get Lost at the end of the block"
        """,
    )
    assert member.entries("job") == []


def test_a_child_does_not_renew_the_lock_of_a_parent_that_died(member):
    run(
        member,
        """
        async def main():
            store = AsyncClient(URL)
            async with store.lock("orphan", ttl=1):
                if os.fork():
                    os._exit(0)
                with Client(URL) as own, own.lock("orphan", wait=30):
                    own.put("orphan-acquired", "yes")
                os._exit(0)

        asyncio.run(main())
        """,
    )
    assert member.http.get(f"{member.urls[0]}/v1/kv/orphan-acquired").text == "yes"


def test_parent_and_child_both_continue_an_inherited_watch(member):
    run(
        member,
        """
        store = Client(URL)
        changes = store.watch("watched", since=store.put("watched", "0"))
        assert next(changes).text == "0"
        child = os.fork()
        if child:
            for number in range(1, 20):
                store.put("watched", str(number))
        assert [next(changes).text for _ in range(1, 20)] == [str(number) for number in range(1, 20)]
        assert not child or succeeded(child)
        """,
    )


def test_a_child_with_its_own_event_loop_leaves_the_parents_connections_alone(member):
    run(
        member,
        """
        store = AsyncClient(URL)

        async def work(name):
            for attempt in range(25):
                await store.put(name, f"{name}.{attempt}")
                assert (await store.get(name)).text == f"{name}.{attempt}"

        async def in_child():
            async with store:
                await work("child")
            gc.collect()

        async def main():
            await work("parent")
            child = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(in_child()))
            child.start()
            await work("parent")
            await asyncio.to_thread(child.join)
            await work("parent")
            assert child.exitcode == 0

        asyncio.run(main())
        """,
    )


def test_an_async_client_works_in_one_event_loop_after_another(member):
    store = AsyncClient(member.urls)
    for number in range(3):
        asyncio.run(store.put("loops", str(number)))
        assert asyncio.run(store.get("loops")).text == str(number)


APPLICATION = """
store = Client(URL)
store.put("preloaded", "yes")
master = store.lock("master", ttl=60).__enter__()

def application(environ, start_response):
    key = environ["PATH_INFO"][1:]
    with store.lock(f"lock-{key}"):
        store.put(key, f"value of {key}")
    start_response("200 OK", [("worker", str(os.getpid()))])
    return [store.get(key).value]
"""


def test_gunicorn_workers_share_a_preloaded_client(member, tmp_path):
    """Workers are replaced after a few requests, so they also exit while the master holds a lock."""
    (tmp_path / "site_under_test.py").write_text(HEAD + APPLICATION)
    with socket.create_server(("127.0.0.1", 0)) as listener, httpx.Client(trust_env=False, timeout=60) as http:
        options = ["--preload", "--workers=3", "--max-requests=15", f"--bind=fd://{listener.fileno()}"]
        command = [sys.executable, "-m", "gunicorn", *options, "site_under_test:application"]
        environment = {"URL": member.urls[0], "HOME": str(tmp_path)}
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        with subprocess.Popen(command, cwd=tmp_path, env=environment, pass_fds=[listener.fileno()]) as gunicorn:
            try:
                eventually(lambda: member.entries("master"))
                with ThreadPoolExecutor(6) as pool:
                    responses = list(pool.map(lambda number: http.get(f"{url}/key{number}"), range(90)))
                assert len(member.entries("master")) == 1
            finally:
                gunicorn.terminate()
    assert [response.text for response in responses] == [f"value of key{number}" for number in range(90)]
    assert len({response.headers["worker"] for response in responses}) > 3
