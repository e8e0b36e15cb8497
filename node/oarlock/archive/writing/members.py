"""Requests log entries and backups from the peer ports of the members. Every request may raise CallError."""

import asyncio
import base64
import re
import shutil
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote

import httpx
import msgspec

from oarlock.archive.names import split_timeline, timeline_name
from oarlock.archive.writing.state import now_ms
from oarlock.base.http_clients import AsyncHttpClient
from oarlock.client.diagnostics import (
    call_error,
    check_port,
    connect_failed,
    foreign_server,
    no_response,
    problem_of,
    trusted_context,
)
from oarlock.client.plaintext import AsyncPlaintextTransport
from oarlock.cluster.copy_time import copy_seconds
from oarlock.errors import CallError, WrongEndpoint
from oarlock.peers.log_page import CLUSTER_HEADER, LOG_PATH, LogPage
from oarlock.version import __version__

PAGE_SECONDS = 3.0
PIECE_BYTES = 1 << 20


class Download(NamedTuple):
    time_ms: int  # a time at which the backup existed
    digest: str  # the SHA-256 digest that the member announced, in hexadecimal


class Members:
    """A client for one task. It reads the token for each request, and the CA after a failure, so both can rotate."""

    def __init__(self, urls: Sequence[str], read_token: Callable[[], str]) -> None:
        self.urls = list(dict.fromkeys(urls))
        self._read_token = read_token
        self._client: httpx.AsyncClient | None = None

    def demote(self, url: str) -> None:
        """Makes a member the last one to be asked."""
        self.urls = sorted(self.urls, key=lambda other: other == url)

    async def aclose(self) -> None:
        client, self._client = self._client, None
        if client is not None:
            await client.aclose()

    async def page(self, url: str, after: int | None = None) -> LogPage:
        async with self._get(url, LOG_PATH + ("" if after is None else f"?after={after}"), PAGE_SECONDS) as response:
            try:
                page = msgspec.msgpack.decode(await response.aread(), type=LogPage)
            except msgspec.DecodeError:
                raise foreign_server(url, response, write=False) from None
        if page.needs_class:
            raise CallError(
                f"{url}: the archive of a custom state machine needs cluster version 3; upgrade all members"
            )
        return page

    async def download(self, url: str, timeline: str, path: Path) -> Download:
        """Saves a new backup of the cluster of `timeline`. The caller must check its digest. Raises OSError."""
        async with self._get(url, "/admin/status", PAGE_SECONDS) as response:
            state_bytes = msgspec.json.decode(await response.aread())["state_bytes"]
        async with self._get(url, "/admin/snapshot", copy_seconds(state_bytes)) as response:
            time_ms = now_ms()
            if timeline_name(unquote(response.headers.get(CLUSTER_HEADER, ""))) != split_timeline(timeline)[0]:
                raise CallError(f"{url} belongs to a different cluster than the timeline {timeline}")
            needed = 2 * int(response.headers.get("content-length", 0))
            if (free := shutil.disk_usage(path.parent).free) < needed:
                raise CallError(f"a base needs {needed} bytes in TMPDIR, but only {free} are free: provide more space")
            with await asyncio.to_thread(path.open, "wb") as file:
                async for piece in response.aiter_bytes(PIECE_BYTES):
                    await asyncio.to_thread(file.write, piece)
        digest = re.fullmatch(r"sha-256=:([A-Za-z0-9+/]{43}=):", response.headers.get("repr-digest", ""))
        if digest is None:
            raise CallError(f"the backup from {url} has no digest: check that no proxy removes the header Repr-Digest")
        return Download(time_ms, base64.b64decode(digest[1]).hex())

    @asynccontextmanager
    async def _get(self, url: str, path: str, seconds: float) -> AsyncIterator[httpx.Response]:
        if self._client is None:
            transport = AsyncPlaintextTransport(await asyncio.to_thread(trusted_context), confirmed=set())
            self._client = AsyncHttpClient(trust_env=False, transport=transport)
        headers = {"authorization": f"Bearer {self._read_token()}", "user-agent": f"oarlock/{__version__}"}
        timeout = httpx.Timeout(seconds, connect=PAGE_SECONDS)
        try:
            async with self._client.stream("GET", url + path, headers=headers, timeout=timeout) as response:
                if response.status_code != 200:
                    await response.aread()
                    raise _rejection(url, response)
                yield response
        except (httpx.ConnectError, httpx.ConnectTimeout) as error:
            explained = await asyncio.to_thread(connect_failed, url, error)
            if isinstance(explained, WrongEndpoint):
                await self.aclose()
            raise explained from None
        except httpx.HTTPError as error:
            raise await asyncio.to_thread(no_response, url, error) from None


def _rejection(url: str, response: httpx.Response) -> CallError:
    code = problem_of(response)["code"]
    if code == "unauthorized":
        return CallError(f"{url} rejected the token: use the cluster token that this member was started with")
    if code == "unauthenticated":  # A client port rejects the cluster token before it looks for the route.
        return CallError(f"{url} does not serve the log: give the peer URL (port 2380 by default) of a member")
    check_port(url, response, admin=True)
    return call_error(response, write=False, url=url)
