"""The only file that imports kopf: it supplies watches, and each event does nothing but wake a loop.

Not used, on purpose: kopf's daemons (restarted on a Terminating object they never start, and their cleanup is cut off),
its change detection (it would write annotations to every object), its finalizer, its peering (it pauses on clocks).
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import math
import random
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import kopf

from .. import names
from ..k8s import kubeconfig
from .backup_watch import BackupEvents
from .liveness import WatchHealth
from .loops import Loops
from .user_watch import UserEvents

CHILDREN = (("apps", "v1", "statefulsets"), ("", "v1", "pods"), ("", "v1", "persistentvolumeclaims"))
REQUIRED = (names.PLURAL, *(plural for _, _, plural in CHILDREN))  # no cluster is managed well without these watches


class Backoffs:
    """Endless, jittered: an API server that is away for an hour is asked again when it is back."""

    def __iter__(self) -> Iterator[float]:
        return (random.uniform(0.5, 1.0) * min(30.0, 2.0**n) for n in itertools.count())


def watch_registry(
    loops: Loops,
    on_exit: Callable[[], Awaitable[None]],
    *,
    users: bool,
    backups: Loops | None = None,
    watches: WatchHealth | None = None,
    waiting: Loops | None = None,
) -> kopf.OperatorRegistry:
    """Every handler of the operator. `on_exit` runs when kopf ends, before it cancels what it finds running."""
    found = kopf.OperatorRegistry()
    heard = BackupEvents(backups) if backups is not None else None
    watches = watches or WatchHealth(time.monotonic)
    of_backups = (names.BACKUP_PLURAL, names.SCHEDULE_PLURAL) if heard is not None else ()
    watches.expect((*REQUIRED, *((names.USER_PLURAL,) if users else ()), *of_backups))

    changes = itertools.count()

    def wake_waiting() -> None:
        if waiting is not None:
            waiting.cluster_seen("", names.USER_PLURAL, "", next(changes))

    @kopf.on.startup(registry=found)
    async def configure(settings: kopf.OperatorSettings, **_: Any) -> None:
        settings.scanning.disabled = True  # no rights to list namespaces and CRDs are needed
        settings.posting.enabled = False  # our Events are our own
        settings.watching.server_timeout = 300
        settings.watching.client_timeout = 330
        settings.watching.connect_timeout = 10
        settings.networking.request_timeout = 30
        settings.networking.error_backoffs = Backoffs()
        settings.queueing.worker_limit = None
        for resource in CHILDREN:
            settings.watching.label_selectors[resource] = names.CLUSTER_LABEL

    last_login = -math.inf

    @kopf.on.login(registry=found)
    async def login(**_: Any) -> kopf.AiohttpSession:
        """At the start, and after each 401."""
        nonlocal last_login
        await asyncio.sleep(last_login + kubeconfig.RENEW_SECONDS - time.monotonic())
        last_login = time.monotonic()
        try:
            configuration = await kubeconfig.load()
        except kubeconfig.KubeconfigError as error:
            raise kopf.TemporaryError(str(error), delay=kubeconfig.RENEW_SECONDS) from error
        session = kubeconfig.session(configuration, watches.middleware)
        return kopf.AiohttpSession(server=configuration.host, aiohttp_session=session)

    @kopf.on.cleanup(registry=found)
    async def cleanup(**_: Any) -> None:
        await asyncio.shield(on_exit())

    @kopf.on.event(names.GROUP, names.VERSION, names.PLURAL, registry=found, id="cluster")
    async def cluster_event(type: str | None, meta: Any, body: Any, **_: Any) -> None:
        namespace, name, uid = meta["namespace"], meta["name"], meta["uid"]
        if heard is not None:
            heard.cluster(body, gone=type == "DELETED")
        if type == "DELETED":
            loops.cluster_gone(namespace, name, uid)
            wake_waiting()
            return
        mark = (meta.get("generation"), dict(meta.get("annotations") or {}), meta.get("deletionTimestamp"))
        if loops.cluster_seen(namespace, name, uid, mark):
            wake_waiting()

    for group, version, plural in CHILDREN:

        @kopf.on.event(
            group, version, plural, registry=found, id=f"child-{plural}", labels={names.CLUSTER_LABEL: kopf.PRESENT}
        )
        async def child_event(meta: Any, resource: kopf.Resource, **_: Any) -> None:
            pod = resource.plural == "pods"
            loops.child_seen(meta["namespace"], meta["labels"][names.CLUSTER_LABEL], pod=pod)

    if users:

        def user_changed(namespace: str, cluster: str) -> None:
            loops.child_seen(namespace, cluster, pod=True)
            wake_waiting()

        news = UserEvents(user_changed)

        @kopf.on.event(names.GROUP, names.VERSION, names.USER_PLURAL, registry=found, id="user")
        async def user_event(type: str | None, body: Any, **_: Any) -> None:
            news.hear(body, gone=type == "DELETED")

    if heard is not None:
        for kind in (names.BACKUP_PLURAL, names.SCHEDULE_PLURAL):

            @kopf.on.event(names.GROUP, names.VERSION, kind, registry=found, id=kind)
            async def backup_event(type: str | None, body: Any, **_: Any) -> None:
                assert heard is not None
                heard.hear(body, gone=type == "DELETED")

    return found


async def run_watches(
    loops: Loops,
    on_exit: Callable[[], Awaitable[None]],
    namespace: str,
    *,
    users: bool = True,
    backups: Loops | None = None,
    watches: WatchHealth | None = None,
    waiting: Loops | None = None,
) -> None:
    """Watch until SIGTERM or SIGINT, one namespace or, when it is empty, all.

    Call only once the custom resource is served: a watch of nothing stays blind. `users`: RaftUsers are served too.
    `backups`: the loops of backups, where those are served. `watches` is told of each watch request.
    `waiting` runs the one loop for RaftUsers that no cluster serves.
    """
    logging.getLogger("kopf.objects").setLevel(logging.WARNING)  # each event would say that its handler succeeded
    where: dict[str, Any] = {"namespaces": [namespace]} if namespace else {"clusterwide": True}
    found = watch_registry(loops, on_exit, users=users, backups=backups, watches=watches, waiting=waiting)
    await kopf.operator(registry=found, standalone=True, **where)
