"""oarlock.client against real members: it goes on to another member, and applies once."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.process_cluster import cluster, pause, resume

from oarlock import Error, Rejected
from oarlock.client import AsyncClient, Client
from oarlock.errors import Held, Lost

BANK = str(Path(__file__).resolve().parents[3] / "examples/bank.py") + ":Bank"


async def test_client_fails_over_when_its_member_is_killed(tmp_path: Path) -> None:
    async with cluster(tmp_path, "m1", "m2", "m3") as running:
        urls = [member.client_url for member in running.members.values()]
        with Client(*urls) as store:

            def use() -> None:
                assert store.get("a/b c") is None
                assert store.put("a/b c", "é") < store.put("a/b c", b"\x00")
                item = store.get("a/b c")
                assert item is not None
                assert (item.value, item.version, item.text) == (b"\x00", 2, "\x00")

            await asyncio.to_thread(use)
            running.members["m1"].kill()
            assert await asyncio.to_thread(store.delete, "a/b c")
            assert not await asyncio.to_thread(store.delete, "a/b c")
            with pytest.raises(Error, match="key-value store"):
                await asyncio.to_thread(store.do, "open")


@pytest.mark.long
async def test_lock_survives_a_hanging_member_and_can_be_reused(tmp_path: Path) -> None:
    """A member that hangs takes requests, and answers none. The client's process need not notice."""
    async with cluster(tmp_path, "m1", "m2", "m3") as running:
        leader = await running.leader()
        hanging = next(member for name, member in running.members.items() if name != leader)
        others = [member for member in running.members.values() if member is not hanging]
        async with (
            AsyncClient(hanging.client_url, *[member.client_url for member in others]) as store,
            AsyncClient(running.members[leader].client_url) as other,
        ):
            lock = store.lock("job", ttl=3)
            async with lock:
                pause(hanging)
                token = lock.token
                await asyncio.sleep(5)
                assert not lock.lost
                with pytest.raises(Held):
                    await other.lock("job", wait=0).__aenter__()
            resume(hanging)

            async def lose() -> None:
                async with lock:
                    assert lock.token > token
                    await other.run(other._calls.revoke(lock.id))
                    while not lock.lost:  # noqa: ASYNC110
                        await asyncio.sleep(0.05)

            with pytest.raises(Lost):
                await lose()
            async with lock:
                assert not lock.lost


@pytest.mark.long
async def test_a_gather_of_ten_thousand_calls_succeeds_and_keeps_its_lock(tmp_path: Path) -> None:
    async with cluster(tmp_path, "m1") as running, AsyncClient(running.members["m1"].client_url) as store:
        async with store.lock("job") as lock:
            revisions = await asyncio.gather(*(store.put(f"k/{number}", "v", fence=lock) for number in range(10_000)))
        assert len(set(revisions)) == len(await store.list("k/")) == 10_000


async def test_client_runs_commands_and_queries_of_a_custom_state_machine(tmp_path: Path) -> None:
    async with cluster(tmp_path, "m1", options=("--machine", BANK)) as running:
        async with AsyncClient(running.members["m1"].client_url) as store:
            assert await store.do("open", who="ann", amount=3) == 3
            with pytest.raises(Rejected) as rejected:
                await store.do("open", who="ann", amount=3)
            assert rejected.value.code == "account_exists"
            with pytest.raises(Error, match="amount"):
                await store.do("open", who="bob")
            assert await store.query("balance", who="ann") == 3
        running.members["m1"].kill()
        async with AsyncClient(running.members["m1"].client_url, timeout=0.5) as store:
            with pytest.raises(Error) as nobody:
                await store.do("open", who="eve", amount=1)
            # The outcome depends on whether an attempt is open at the deadline: see tests/unit/client/test_steps.py.
            assert nobody.value.code == "unreachable"


def test_client_imports_no_server_modules() -> None:
    code = "import sys, oarlock.client; print([m for m in sys.modules if m.startswith('oarlock')])"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout
    others = [module for module in eval(done) if not module.startswith("oarlock.client")]
    shared = {"version", "errors", "base", "base.delays", "base.http_clients", "base.urls", "base.wait_time"}
    shared |= {"tls", "tls.client_names", "tls.contexts", "tls.pem", "base.text", "base.credentials_directory"}
    shared |= {"base.misspelling", "base.token_names"}
    assert set(others) == {"oarlock", *(f"oarlock.{name}" for name in shared)}
