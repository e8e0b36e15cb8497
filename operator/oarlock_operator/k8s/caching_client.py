"""Lets a periodic reconcile find out without API requests that it has nothing to do.

Reads come from the cache only inside `poll`. If a reconcile has used a cached result and then needs to write, it starts
again with direct reads. See safety rule 44 (one operator per cluster).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TypeVar

from .. import names
from ..api.base import Manifest
from .client import Kube
from .namespaces import NamespaceAccess
from .read_cache import Query, ReadCache

MAX_CONCURRENT_READS = 16

_Result = TypeVar("_Result")


class _DirectReadsNeeded(BaseException):
    """Abandons an attempt of `poll`. Like a cancellation, it is not a failure that `except Exception` should report."""


@dataclass(slots=True)
class _PollState:
    used_cache: bool = False


_poll_state: ContextVar[_PollState | None] = ContextVar("cached reads", default=None)


async def poll(attempt: Callable[[], Awaitable[_Result]], before_repeat: Callable[[], None] = lambda: None) -> _Result:
    """Runs `attempt` with cached reads. An attempt that needs to write is abandoned and repeated with direct reads."""
    token = _poll_state.set(_PollState())
    try:
        return await attempt()
    except _DirectReadsNeeded:
        before_repeat()
    finally:
        _poll_state.reset(token)
    return await attempt()


def has_used_cache() -> bool:
    """Returns True if the current attempt of `poll` has received a cached result."""
    state = _poll_state.get()
    return state is not None and state.used_cache


def require_direct_reads() -> None:
    """Abandons the current attempt of `poll` if it has used the cache. Call this before any side effect."""
    if has_used_cache():
        raise _DirectReadsNeeded


class CachingClient:
    """Implements `Kube` on top of another client and a cache.

    It also limits the number of concurrent reads. When a whole fleet reconciles at once, as after a restart, the reads
    would otherwise time out while they wait for a connection. Writes never wait, because the Lease was just checked.
    """

    def __init__(self, kube: Kube, cache: ReadCache, access: NamespaceAccess):
        self._kube, self._cache, self._access = kube, cache, access
        self._read_slots = asyncio.Semaphore(MAX_CONCURRENT_READS)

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

    async def list(self, api: str, kind: str, namespace: str, selector: str = "", fields: str = "") -> list[Manifest]:
        """`namespace` may name several namespaces, separated by commas."""

        async def read(scope: str) -> list[Manifest]:
            query = Query(api, kind, scope, "", selector, fields)
            return await self._read(query, lambda: self._kube.list(api, kind, scope, selector, fields))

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

    async def delete(self, manifest: Manifest, *, unchanged: bool, orphan: bool = False, wait: bool = False) -> None:
        require_direct_reads()
        await self._kube.delete(manifest, unchanged=unchanged, orphan=orphan, wait=wait)

    async def evict(self, manifest: Manifest) -> None:
        require_direct_reads()
        await self._kube.evict(manifest)

    async def served(self, plural: str = names.PLURAL) -> bool:
        return await self._kube.served(plural)
