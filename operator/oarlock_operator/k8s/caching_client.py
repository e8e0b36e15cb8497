"""Lets a periodic reconcile find out without API requests that it has nothing to do.

Reads come from the cache only inside `cached_reads`. Once such a block has received a cached result, this client
rejects its writes. See safety rule 44 (one operator per cluster).
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial

from .. import names
from ..api.base import Manifest
from .client import Filter, Kube, NamePrefix
from .namespaces import NamespaceAccess
from .read_cache import Query, ReadCache

MAX_CONCURRENT_READS = 16
MAX_CONCURRENT_SCANS = 4  # A scan of all Pods can take many seconds, so it must not occupy the slot of a read.


class DirectReadsNeeded(Exception):
    """A write was not sent, because it may be based on a cached result."""


@dataclass(slots=True)
class _PollState:
    used_cache: bool = False


_poll_state: ContextVar[_PollState | None] = ContextVar("cached reads", default=None)


@contextmanager
def cached_reads() -> Iterator[None]:
    """Lets the reads in this block, and in the tasks that the block starts, use the cache."""
    token = _poll_state.set(_PollState())
    try:
        yield
    finally:
        _poll_state.reset(token)


async def poll[Result](attempt: Callable[[], Awaitable[Result]]) -> Result:
    """Runs `attempt` with cached reads. An attempt that needs to write is abandoned and repeated with direct reads.

    This is for reconciles that alternate between reading and writing. They must not catch DirectReadsNeeded.
    """
    with suppress(DirectReadsNeeded), cached_reads():
        return await attempt()
    return await attempt()


def has_used_cache() -> bool:
    """Returns True if the current block of `cached_reads` has received a cached result."""
    state = _poll_state.get()
    return state is not None and state.used_cache


def require_direct_reads() -> None:
    """Raises DirectReadsNeeded if the current block has used the cache. Call this before any side effect."""
    if has_used_cache():
        raise DirectReadsNeeded("a write needs direct reads, but a read has used the cache")


class CachingClient:
    """Implements `Kube` on top of another client and a cache.

    It also limits the number of concurrent reads. When a whole fleet reconciles at once, as after a restart, the reads
    would otherwise time out while they wait for a connection. Writes never wait, because the Lease was just checked.
    """

    def __init__(self, kube: Kube, cache: ReadCache, access: NamespaceAccess):
        self._kube, self._cache, self._access = kube, cache, access
        self._read_slots = asyncio.Semaphore(MAX_CONCURRENT_READS)
        self._scan_slots = asyncio.Semaphore(MAX_CONCURRENT_SCANS)

    async def _read(self, query: Query, read: Callable[[], Awaitable[list[Manifest]]]) -> list[Manifest]:
        state = _poll_state.get()
        if state is not None and (cached := self._cache.find(query)) is not None:
            state.used_cache = True
            return cached
        async with self._read_slots:
            return await self._cache.load(query, read)

    async def get(self, api: str, kind: str, namespace: str, name: str) -> Manifest | None:
        async def read() -> list[Manifest]:
            found = await self._kube.get(api, kind, namespace, name)
            return [] if found is None else [found]

        return next(iter(await self._read(Query(api, kind, namespace, name), read)), None)

    async def list(
        self, api: str, kind: str, namespace: str, selector: str = "", fields: str = "", keep: Filter | None = None
    ) -> list[Manifest]:
        """`namespace` may name several namespaces, separated by commas."""

        async def read(scope: str) -> list[Manifest]:
            request = partial(self._kube.list, api, kind, scope, selector, fields, keep)
            if keep is None or isinstance(keep, NamePrefix):
                query = Query(api, kind, scope, "", selector, fields, keep.prefix if keep else "")
                return await self._read(query, request)
            async with self._scan_slots:
                return await request()

        return await self._access.collect(namespace.split(","), kind, read)

    async def apply(
        self,
        manifest: Manifest,
        *,
        manager: str = names.MANAGER,
        subresource: str = "",
        force: bool = True,
        dry_run: bool = False,
    ) -> Manifest:
        if not dry_run:
            require_direct_reads()
        return await self._kube.apply(manifest, manager=manager, subresource=subresource, force=force, dry_run=dry_run)

    async def create(self, manifest: Manifest, *, dry_run: bool = False) -> Manifest:
        if not dry_run:
            require_direct_reads()
        return await self._kube.create(manifest, dry_run=dry_run)

    async def replace(self, manifest: Manifest) -> Manifest:
        require_direct_reads()
        return await self._kube.replace(manifest)

    async def merge(self, manifest: Manifest) -> Manifest:
        require_direct_reads()
        return await self._kube.merge(manifest)

    async def delete(
        self, manifest: Manifest, *, unchanged: bool, orphan: bool = False, wait: bool = False, force: bool = False
    ) -> None:
        require_direct_reads()
        await self._kube.delete(manifest, unchanged=unchanged, orphan=orphan, wait=wait, force=force)

    async def evict(self, manifest: Manifest) -> None:
        require_direct_reads()
        await self._kube.evict(manifest)

    async def served(self, plural: str = names.PLURAL) -> bool:
        return await self._kube.served(plural)
