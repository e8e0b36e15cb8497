"""Defines `LocalStore`, the key-value store for an application's tests. Users import it from `oarlock.testing`.

Invariants:
* The store is an ordinary member with its servers, so a test sees the same behavior as in production.
* It listens only on loopback ports that the system chooses, and changes no setting of the process.
"""

import asyncio
import secrets
import tempfile
import threading
import time
from concurrent.futures import Future
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Self

from oarlock.api.server import Listeners, Servers, bind
from oarlock.api.transport.http1.server import EmbeddedConfig
from oarlock.client import Client
from oarlock.client.encoding import lock_path
from oarlock.client.lease_lifecycle import note_expiry
from oarlock.client.responses import check_response
from oarlock.client.with_blocks import LeaseBlock, lease_id
from oarlock.errors import Error
from oarlock.kv import KvMachine
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.lifecycle.participation import Stage
from oarlock.runtime.node import Node
from oarlock.runtime.settings import TEST_TUNING, NodeSettings

START_SECONDS = 60.0
START_POLL_SECONDS = 0.005


class LocalStore:
    """Runs a real, empty key-value store in a thread of this process. Use it in a `with` block, or call `close`.

        with LocalStore() as local, Client(local.url) as store:
            store.put("config/color", "blue")

    The store is a cluster of one member, without TLS or authentication. Its data is in a temporary directory. Time
    passes normally, so use `expire_lease` and `expire_lock` instead of waiting for a TTL.
    """

    def __init__(self) -> None:
        self._stop: Future[None] = Future()
        started: Future[str] = Future()
        self._thread = threading.Thread(target=self._main, args=[started], name="oarlock-store", daemon=True)
        self._thread.start()
        try:
            self._url = started.result()
        except BaseException:
            self._stop_thread()
            raise
        self._client = Client(self._url, credentials="", token="", ca_file="", cert_file="", key_file="")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stops the store, and deletes its data. Close your clients first, or they will keep trying to reconnect."""
        self._client.close()
        self._stop_thread()

    @property
    def url(self) -> str:
        """The client URL, for `Client`, `AsyncClient`, `OARLOCK_ENDPOINTS` or an etcd client. Its port is random."""
        return self._url

    def expire_lease(self, lease: LeaseBlock | str) -> None:
        """Ends a lease now, as if its TTL had passed, and deletes its keys. Raises `LookupError` if it does not exist.

        `lease` is a `Lease`, a `Lock` or a `Term` of either client, or a lease ID. For a key that was written with
        `ttl`, pass its `Item.lease`. If the holder runs in this process, its `lost` becomes true.
        """
        if not (identifier := lease_id(lease)):
            raise LookupError("the lease ID is empty; a key has a lease only if it was written with `lease` or `ttl`")
        note_expiry(identifier)
        if not self._client.run(self._client._calls.revoke(identifier)):
            raise LookupError(f"the lease {identifier} does not exist, or has already ended")

    def expire_lock(self, name: str) -> None:
        """Expires the lease of the client that holds the lock or leads the election `name`, like `expire_lease`.

        The next waiter then gets the lock. Raises `LookupError` if there is no holder.
        """
        response = self._client.run(self._client._calls.send("GET", lock_path("locks", name)))
        if (holder := check_response(response).json()["holder"]) is None:
            raise LookupError(f"no client holds {name!r}; wait until your program has acquired it")
        self.expire_lease(holder["lease"])

    def _stop_thread(self) -> None:
        if not self._stop.done():
            self._stop.set_result(None)
        self._thread.join()

    def _main(self, started: Future[str]) -> None:
        try:
            with (
                tempfile.TemporaryDirectory(prefix="oarlock-") as directory,
                asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner,
            ):
                runner.run(self._serve(Path(directory), started))
        except BaseException as error:
            if started.done():
                raise
            started.set_exception(error)

    async def _serve(self, directory: Path, started: Future[str]) -> None:
        _check_clock(asyncio.get_running_loop())
        async with AsyncExitStack() as stack:
            listeners = Listeners(*(stack.enter_context(bind("127.0.0.1", 0)) for _ in range(3)))
            url, peer_url = (f"http://127.0.0.1:{one.getsockname()[1]}" for one in (listeners.client, listeners.peer))
            settings = NodeSettings("local", directory, peer_url, url, secrets.token_hex(), tuning=TEST_TUNING)
            node = await Node.start(settings, KvMachine(), lambda _: None, Host(after_startup=lambda: None))
            stack.push_async_callback(node.stop)
            servers = await Servers.start(node, listeners, config_class=EmbeddedConfig)
            stack.push_async_callback(servers.stop)
            stack.push_async_callback(node.stop)  # This runs first, and ends the open watches and waits.
            await _bootstrap(node)
            started.set_result(url)
            await asyncio.wrap_future(self._stop)


def _check_clock(loop: asyncio.AbstractEventLoop) -> None:
    """With a frozen clock, no timer would ever fire, so the start would hang."""
    before = loop.time()
    time.sleep(0.001)
    if loop.time() == before:
        raise RuntimeError("LocalStore needs a running clock; with freezegun, pass real_asyncio=True")


async def _bootstrap(node: Node) -> None:
    """Returns when the member accepts every kind of call. Raises Error if it cannot start."""
    deadline = node.loop.time() + START_SECONDS
    while node.participation.stage is Stage.OPENING:
        await node.changed.wait()
    await node.bootstrap("local", "local", 1)
    while not node.ready or node.active_driver().replica.writes.awaits_version:
        if (failure := node.participation.failure) is not None or node.loop.time() > deadline:
            reason = failure or f"its state is {node.status().state}"
            raise Error(f"the store in {node.settings.data_dir} cannot start: {reason}", code="member_failed")
        await asyncio.sleep(START_POLL_SECONDS)
