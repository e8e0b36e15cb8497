"""Follows open calls through a drain, a leadership transfer and a loss of quorum (rule 43, client lifecycle)."""

import asyncio
import contextlib
from asyncio import to_thread

import httpx
import pytest
from tests.integration.support.served_cluster import eventually, served_pair
from tests.support.etcd_client import EtcdClient, status_of
from tests.support.raw_http2 import connect, message

from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.kv.leases.lessor import Renew, encode_lease_request
from oarlock.machine import Status
from oarlock.runtime.errors import no_leader
from oarlock.runtime.lifecycle import client_gate
from oarlock.runtime.lifecycle.client_lifecycle import Phase
from oarlock.service import auth
from oarlock.service.kv import elections, locks
from oarlock.service.watch import hub as watch_hub

STOPPED = ("UNAVAILABLE", "etcdserver: server stopped")
PUT = message(pb.PutRequest(key=b"k").SerializeToString())


async def watching(client, **request):
    stream = client.stream("Watch")
    stream.send(create_request=request)
    assert (await to_thread(stream.receive)).created
    return stream


async def contend(member, client, method):
    """Lets lease 1 hold a lock, and lease 2 wait for it. Returns the waiting call."""
    for lease in (1, 2):
        await to_thread(client.call, "LeaseGrant", ID=lease, TTL=300)
    await to_thread(client.call, method, name=b"job", lease=1)
    watchers = member.node.metrics.watchers
    waiting = client.start(method, name=b"job", lease=2)
    await eventually(lambda: member.node.metrics.watchers > watchers)
    return waiting


async def test_call_in_progress_finishes_after_the_client_was_sent_away(tmp_path) -> None:
    async with served_pair(tmp_path) as (member, _):
        async with connect(member.ports[0]) as client:
            put = await client.call("/etcdserverpb.KV/Put", PUT[:3], end=False)
            await client.synchronize()
            await member.node.prepare_stop()
            assert member.node.leader not in ("", member.node.node_id)
            closing = asyncio.create_task(member.servers.close_client_port())
            await client.until(lambda: len(client.goaways) == 2)
            with pytest.raises(ConnectionRefusedError):
                await asyncio.open_connection("127.0.0.1", member.ports[0])
            assert not closing.done()
            await client.send(put, PUT[3:], end=True)
            assert (await client.closed(put)).code is Code.OK
        await closing


async def test_stuck_client_delays_a_stop_only_until_the_drain_timeout(tmp_path) -> None:
    async with served_pair(tmp_path, drain_seconds=0.2) as (_, member), connect(member.ports[0]) as client:
        await client.call("/etcdserverpb.KV/Put", PUT[:3], end=False)
        await client.synchronize()
        await asyncio.wait_for(member.servers.close_client_port(), 10)
        with contextlib.suppress(ConnectionError):
            await client.until_disconnected()


async def test_drain_fails_readiness_first_and_expires(tmp_path) -> None:
    async with served_pair(tmp_path) as (_, member), httpx.AsyncClient(trust_env=False) as http:
        assert (await member.admin("drain", node_id="other")).json()["code"] == "wrong_node"
        await member.drain(delay_seconds=600)
        assert (await http.get(f"{member.ops_url}/healthz/ready")).status_code == 503
        assert (member.node.status().state, member.node.clients.phase()) == ("Participating", Phase.SERVING)
        await member.drain(ttl_seconds=0)
        assert member.node.ready
        await member.drain()
        await eventually(lambda: member.node.drain.stage == "drained")
        assert (await http.put(f"{member.url}/v1/kv/k")).raise_for_status().headers["connection"] == "close"
        await member.drain(ttl_seconds=0.05)
        await eventually(lambda: member.node.ready)
        with EtcdClient(member.url) as client:
            await to_thread(client.call, "Put", key=b"k")


@pytest.mark.parametrize("method", ["Lock", "Campaign"])
async def test_drain_ends_a_lock_wait_and_keeps_its_queue_entry(tmp_path, method) -> None:
    async with served_pair(tmp_path) as (leader, member):
        with EtcdClient(member.url) as client, EtcdClient(leader.url) as other:
            waiting = await contend(member, client, method)
            entry = (await to_thread(other.call, "Range", key=b"job/2")).kvs[0]
            await member.drain()
            assert await to_thread(status_of, waiting.result) == STOPPED
            await to_thread(other.call, "LeaseRevoke", ID=1)
            await to_thread(other.call, method, name=b"job", lease=2)
            assert (await to_thread(other.call, "Range", key=b"job/2")).kvs[0].create_revision == entry.create_revision


@pytest.mark.parametrize("cause", ["drain", "removal"])
async def test_idle_watcher_can_resume_after_its_start_was_compacted(tmp_path, cause) -> None:
    async with served_pair(tmp_path) as (leader, member):
        with EtcdClient(member.url) as client:
            idle = await watching(client, key=b"quiet")
            for _ in range(5):
                revision = (await to_thread(client.call, "Put", key=b"busy")).header.revision
            await to_thread(client.call, "Compact", revision=revision - 1)
            await member.node.read()
            recent = await watching(client, key=b"quiet")
            await (member.drain() if cause == "drain" else leader.configure([leader.configured()], []))
            progress = await to_thread(idle.receive)
            assert (progress.header.revision, list(progress.events), progress.canceled) == (revision, [], False)
            assert await to_thread(status_of, idle.receive) == STOPPED
            assert await to_thread(status_of, recent.receive) == STOPPED, "it needs no unrequested notification"


async def test_keepalive_follows_the_leadership(tmp_path) -> None:
    async with served_pair(tmp_path) as (leader, member):
        with EtcdClient(leader.url) as client:
            await to_thread(client.call, "LeaseGrant", ID=1, TTL=300)
        # The follower loses the messages that would confirm the keepalive in the old term.
        member.node.driver.receive = lambda message: None
        keepalive = leader.node.ask_leader(encode_lease_request(Renew(1)))
        await eventually(lambda: not leader.node.leader)
        leader.node.driver.core._state.election_deadline += 60
        del member.node.driver.receive
        member.node.driver.core._state.election_deadline = 0
        member.node.driver.wake()
        assert (await keepalive).status == Status.OK
        assert leader.node.leader == member.node.node_id


async def test_watches_and_lock_waiters_survive_a_loss_of_quorum(tmp_path, monkeypatch) -> None:
    for module, name in [
        (watch_hub, "NO_LEADER_SECONDS"),
        (client_gate, "ELECTION_TIMEOUTS"),
        (locks, "GIVE_UP_SECONDS"),
        (locks, "RETRY_SECONDS"),
        (elections, "PROGRESS_SECONDS"),
    ]:
        monkeypatch.setattr(module, name, 0.1)
    monkeypatch.setattr(locks, "RENEW_SECONDS", 0.3)
    async with served_pair(tmp_path) as (survivor, other), httpx.AsyncClient(trust_env=False, timeout=30) as http:
        token = await survivor.enable_authentication()
        http.headers["authorization"] = f"Bearer {token}"
        limited = (await http.post(f"{survivor.url}/v1/tokens", json={"name": "app", "read": ["app/"]})).json()["token"]
        with EtcdClient(survivor.url, token) as client, EtcdClient(survivor.url, limited) as probe:
            watch, waiting = await watching(client, key=b"k"), await contend(survivor, client, "Campaign")
            observer = client.stream("Observe")
            observer.send(name=b"job")
            observer.end_requests()
            assert (await to_thread(observer.receive)).kv.lease == 1
            assert (await to_thread(status_of, probe.call, "Range", key=b"health"))[0] == "PERMISSION_DENIED"

            await other.stop()
            await survivor.reach(Phase.NO_LEADER)
            assert '"no_leader"' in (await http.get(f"{survivor.url}/v1/watch?key=k")).text
            assert (await to_thread(status_of, probe.call, "Range", key=b"health"))[0] == "UNAVAILABLE"
            await to_thread(client.call, "Range", key=b"k", serializable=True)  # A former leader still accepts tokens.

            monkeypatch.setattr(auth, "ALONE_SECONDS", 1.0)
            watch.send(progress_request={})
            watch.send(create_request={"key": b"job/1", "start_revision": 1})
            response = asyncio.create_task(to_thread(watch.receive))
            assert not (await asyncio.wait([response], timeout=0.5))[0], "the token may have been revoked"

            await other.start()
            assert (await response).created
            assert (await to_thread(watch.receive)).events[0].kv.key == b"job/1"
            await to_thread(client.call, "Put", key=b"k")
            assert (await to_thread(watch.receive)).events[0].kv.key == b"k"
            await to_thread(client.call, "LeaseRevoke", ID=1)
            assert (await to_thread(waiting.result)).leader.lease == 2
            assert (await to_thread(observer.receive)).kv.lease == 2


@pytest.mark.parametrize("is_canceled", [False, True])
async def test_lock_waiter_repeats_a_command_that_found_no_leader(tmp_path, monkeypatch, is_canceled) -> None:
    monkeypatch.setattr(locks, "RETRY_SECONDS", 0.05)
    async with served_pair(tmp_path) as (leader, member):
        with EtcdClient(member.url) as client, EtcdClient(leader.url) as other:
            waiting = await contend(member, client, "Lock")
            deletions = await watching(other, key=b"job/2", filters=["NOPUT"])

            def fail_once(*arguments, **options):
                del member.node.submit
                raise no_leader()

            member.node.submit = fail_once
            if is_canceled:
                waiting.cancel()
                assert (await to_thread(deletions.receive, 10)).events[0].kv.key == b"job/2"
            else:
                await to_thread(other.call, "LeaseRevoke", ID=1)
                assert (await to_thread(waiting.result)).key == b"job/2"
            assert member.node.submit is not fail_once
