"""Runs the watches that invalidate the read cache.

kopf's watches cannot do this, because they do not report when they have missed events, and because they receive whole
objects. These watches request only metadata. If a watch fails or is forbidden, its kind is read directly instead.
"""

import asyncio
import contextlib
import json
import random
from collections.abc import AsyncIterator, Callable

import structlog
from aiohttp import ClientError, ClientResponse, ClientTimeout, SocketTimeoutError

from ..api.base import Manifest
from . import kubeconfig
from .client import REQUEST_TIMEOUT_SECONDS, KubeClient, KubeError, build_path
from .read_cache import Query, ReadCache

log = structlog.get_logger(__name__)

WATCH_SECONDS = 1800
SILENT_SECONDS = 75.0  # For most kinds, the API server sends a bookmark every minute.
SHORTEST_WATCH_SECONDS = 1.0
FIRST_RETRY_SECONDS, LAST_RETRY_SECONDS = 1.0, 300.0
METADATA = "application/json;as=PartialObjectMetadata{};g=meta.k8s.io;v=v1"


class CacheWatches:
    """Owns a cache, and runs its watches until `stop` is called."""

    def __init__(self, kube: KubeClient, monotonic: Callable[[], float], *, cluster_wide: bool):
        self._kube, self._monotonic = kube, monotonic
        self._tasks: list[asyncio.Task[None]] = []
        self.cache = ReadCache(self._start, monotonic, cluster_wide=cluster_wide)

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _start(self, watch: Query) -> None:
        self._tasks.append(asyncio.create_task(self._run(watch), name=f"cache watch of {watch.kind}"))

    async def _run(self, watch: Query) -> None:
        retry, has_warned = FIRST_RETRY_SECONDS, False
        while True:
            began = self._monotonic()
            try:
                await self._follow(watch)
            except (KubeError, ClientError, OSError, ValueError) as error:
                if isinstance(error, KubeError) and error.status == 403 and not has_warned:
                    log.warning("cache_watch_forbidden", kind=watch.kind, namespace=watch.namespace)
                    has_warned = True
                log.debug("cache_watch_ended", kind=watch.kind, namespace=watch.namespace, why=repr(error))
            except Exception:
                log.exception("cache_watch_ended", kind=watch.kind, namespace=watch.namespace)
            finally:
                self.cache.closed(watch)
            has_worked = self._monotonic() - began > SILENT_SECONDS
            retry = FIRST_RETRY_SECONDS if has_worked else min(2 * retry, LAST_RETRY_SECONDS)
            await asyncio.sleep(retry * random.uniform(0.5, 1.0))

    async def _follow(self, watch: Query) -> None:
        """Reports every change from now on, across reconnections. Raises an error if a change may have been missed."""
        async with self._request(watch, METADATA.format("List"), limit="1") as response:
            version = (await response.json())["metadata"]["resourceVersion"]
        # Events are selected by fields that are not part of their metadata.
        accept = "application/json" if watch.fields else METADATA.format("")
        options = {"watch": "true", "allowWatchBookmarks": "true", "timeoutSeconds": str(WATCH_SECONDS)}
        options |= {"labelSelector": watch.selector, "fieldSelector": watch.fields}
        while True:
            async with self._request(watch, accept, resourceVersion=version, **options) as response:
                self.cache.opened(watch)
                opened_at, first_version = self._monotonic(), version
                async for event in _read_events(response):
                    if event["type"] == "ERROR":
                        raise KubeError(event["object"].get("code", 500), "the watch cannot continue")
                    version = event["object"]["metadata"]["resourceVersion"]
                    if event["type"] != "BOOKMARK":
                        self.cache.changed(watch, event["object"])
            # Some proxies close the stream instead of reporting that the resourceVersion has expired.
            if version == first_version and self._monotonic() - opened_at < SHORTEST_WATCH_SECONDS:
                raise KubeError(0, "the watch was closed immediately")
            await asyncio.sleep(FIRST_RETRY_SECONDS)

    @contextlib.asynccontextmanager
    async def _request(self, watch: Query, accept: str, /, **parameters: str) -> AsyncIterator[ClientResponse]:
        """Uses a new session, which has the current credentials and takes no connection from the client's pool."""
        configuration = self._kube.configuration
        url = configuration.host.rstrip("/") + build_path(watch.api, watch.kind, watch.namespace)
        timeout = ClientTimeout(connect=REQUEST_TIMEOUT_SECONDS, sock_read=SILENT_SECONDS)
        async with (
            kubeconfig.create_session(configuration) as session,
            session.get(url, params=parameters, headers={"Accept": accept}, timeout=timeout) as response,
        ):
            if response.status != 200:
                raise KubeError(response.status, response.reason or "no reason given")
            yield response


async def _read_events(response: ClientResponse) -> AsyncIterator[Manifest]:
    """Yields events until the stream ends or stays silent. An event may exceed aiohttp's limit for a line."""
    pending = b""
    with contextlib.suppress(SocketTimeoutError):
        async for chunk in response.content.iter_any():
            *lines, pending = (pending + chunk).split(b"\n")
            for line in lines:
                yield json.loads(line)
