"""Watches Kubernetes objects with kopf, and wakes a reconcile loop for each event. No other module imports kopf.

A status update does not wake a loop, because the operator writes the status itself. To recognize status updates, the
handlers remember the generation and the deletionTimestamp of each existing object. The exception is a RaftCluster's
`status.failingSchedules`, which the backup loop writes for the cluster's loop.

These features of kopf are deliberately not used:

* Daemons, because kopf does not wait for their cleanup to finish. In addition, after an operator restart, kopf does not
  start daemons for objects that are being deleted.
* Change detection, because it would write annotations to every object.
* Peering, because it decides whether to pause the operator by comparing wall-clock times.
* kopf's finalizer.
"""

import asyncio
import itertools
import logging
import math
import random
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any

import kopf

from .. import names
from ..backups.restore_plan import UNFINISHED_REASONS
from ..k8s import kubeconfig
from ..k8s.client import POD_PAGE_SIZE
from ..state.users import Key
from .liveness import WatchHealth
from .loops import Loops

CHILDREN = (("apps", "v1", "statefulsets"), ("", "v1", "pods"), ("", "v1", "persistentvolumeclaims"))
REQUIRED = (names.PLURAL, *(plural for _, _, plural in CHILDREN))  # the watches that readiness depends on


class Backoffs:
    """An endless sequence of retry delays with jitter, so that kopf reconnects after an outage of any length."""

    def __iter__(self) -> Iterator[float]:
        return (random.uniform(0.5, 1.0) * min(30.0, 2.0 ** min(n, 5)) for n in itertools.count())


class BackupEvents:
    """Wakes the backup loop of a namespace when a RaftBackup or a RaftBackupSchedule in that namespace changes."""

    def __init__(self, loops: Loops):
        """`loops` holds the backup loops. A namespace gets its loop when it first needs a backup or a restore."""
        self._loops = loops
        self._versions: dict[str, Any] = {}  # by uid
        self._counter = itertools.count()

    def handle_event(self, raw: Mapping[str, Any], *, gone: bool) -> None:
        """Handles one watch event. `gone` is True if the object was deleted."""
        meta = raw["metadata"]
        now = meta.get("generation"), meta.get("deletionTimestamp")
        before = self._versions.pop(meta["uid"], None) if gone else self._versions.get(meta["uid"])
        if not gone:
            self._versions[meta["uid"]] = now
        if gone or now != before:
            self._wake(meta["namespace"])

    def cluster(self, raw: Mapping[str, Any], *, gone: bool = False) -> None:
        """Handles a watch event of a RaftCluster. The backup loop also runs each cluster's restore and final backup."""
        if gone:
            self._versions.pop(raw["metadata"]["uid"], None)
            return
        if (raw.get("spec") or {}).get("finalBackup") == "Required" or raw["metadata"].get("finalizers"):
            self.handle_event(raw, gone=False)
        restore_spec = ((raw.get("spec") or {}).get("bootstrap") or {}).get("restore")
        status = raw.get("status") or {}
        if status.get("failingSchedules"):  # The schedules may have been deleted while no operator was running.
            self.handle_event(raw, gone=False)
        unsettled = (status.get("restore") or {}).get("reason") in UNFINISHED_REASONS
        if unsettled or (restore_spec and not (status.get("bootstrap") or {}).get("clusterID")):
            self._wake(raw["metadata"]["namespace"])

    def _wake(self, namespace: str) -> None:
        self._loops.cluster_seen(namespace, "backups", "", next(self._counter))


class UserEvents:
    """Calls `wake` with the namespace and name of a changed RaftUser's current and previous RaftCluster."""

    def __init__(self, wake: Callable[[str, str], None]):
        self._wake = wake
        self._versions: dict[str, tuple[Key, Any]] = {}  # by uid

    def handle_event(self, raw: Mapping[str, Any], *, gone: bool) -> None:
        """Handles one watch event. The RaftUser in `raw` may lack fields that the current schema requires."""
        meta, named = raw["metadata"], (raw.get("spec") or {}).get("cluster") or {}
        cluster = (named.get("namespace") or meta["namespace"], named.get("name", ""))
        rotation = (meta.get("annotations") or {}).get(names.ROTATE_ANNOTATION)
        now = cluster, (meta.get("generation"), meta.get("deletionTimestamp"), rotation)
        before = self._versions.pop(meta["uid"], None) if gone else self._versions.get(meta["uid"])
        if not gone:
            self._versions[meta["uid"]] = now
            if now == before:
                return
        for key in sorted({cluster, before[0] if before is not None else cluster}):
            self._wake(*key)


def build_watch_registry(
    loops: Loops,
    on_exit: Callable[[], Awaitable[None]],
    *,
    users: bool,
    backups: Loops | None = None,
    watches: WatchHealth | None = None,
    waiting: Loops | None = None,
) -> kopf.OperatorRegistry:
    """Registers the operator's kopf handlers. `on_exit` runs at shutdown, before kopf cancels the remaining tasks."""
    registry = kopf.OperatorRegistry()
    backup_events = BackupEvents(backups) if backups is not None else None
    watches = watches or WatchHealth(time.monotonic)
    of_backups = (names.BACKUP_PLURAL, names.SCHEDULE_PLURAL) if backup_events is not None else ()
    watches.expect((*REQUIRED, *((names.USER_PLURAL,) if users else ()), *of_backups))

    changes = itertools.count()

    def wake_waiting() -> None:
        if waiting is not None:
            waiting.cluster_seen("", names.USER_PLURAL, "", next(changes))

    @kopf.on.startup(registry=registry)
    async def configure(settings: kopf.OperatorSettings, **_: Any) -> None:
        settings.scanning.disabled = True  # avoids the need for permission to list namespaces and CRDs
        settings.posting.enabled = False  # the operator posts its own Events
        settings.watching.chunk_size = POD_PAGE_SIZE
        settings.watching.server_timeout = 300
        settings.watching.client_timeout = 330
        settings.watching.connect_timeout = 10
        settings.networking.request_timeout = 30
        settings.networking.error_backoffs = Backoffs()
        settings.queueing.worker_limit = None
        for resource in CHILDREN:
            settings.watching.label_selectors[resource] = names.CLUSTER_LABEL

    last_login = -math.inf

    @kopf.on.login(registry=registry)
    async def login(**_: Any) -> kopf.AiohttpSession:
        """Loads the credentials. kopf calls this at startup and after each 401 response."""
        nonlocal last_login
        await asyncio.sleep(last_login + kubeconfig.RENEW_SECONDS - time.monotonic())
        last_login = time.monotonic()
        try:
            configuration = await kubeconfig.load()
        except kubeconfig.KubeconfigError as error:
            raise kopf.TemporaryError(str(error), delay=kubeconfig.RENEW_SECONDS) from error
        session = kubeconfig.create_session(configuration, watches.middleware)
        return kopf.AiohttpSession(server=configuration.host, aiohttp_session=session)

    @kopf.on.cleanup(registry=registry)
    async def cleanup(**_: Any) -> None:
        await asyncio.shield(on_exit())

    @kopf.on.event(names.GROUP, names.VERSION, names.PLURAL, registry=registry, id="cluster")
    async def cluster_event(type: str | None, meta: Any, body: Any, **_: Any) -> None:
        namespace, name, uid = meta["namespace"], meta["name"], meta["uid"]
        if backup_events is not None:
            backup_events.cluster(body, gone=type == "DELETED")
        if type == "DELETED":
            loops.cluster_gone(namespace, name, uid)
            wake_waiting()
            return
        mark = (meta.get("generation"), dict(meta.get("annotations") or {}), meta.get("deletionTimestamp"))
        status = body.get("status") or {}
        is_new = not (status.get("bootstrap") or {}).get("clusterID")
        if loops.cluster_seen(namespace, name, uid, (*mark, status.get("failingSchedules")), is_new=is_new):
            wake_waiting()

    for group, version, plural in CHILDREN:

        @kopf.on.event(
            group, version, plural, registry=registry, id=f"child-{plural}", labels={names.CLUSTER_LABEL: kopf.PRESENT}
        )
        async def child_event(meta: Any, resource: kopf.Resource, **_: Any) -> None:
            pod = resource.plural == "pods"
            loops.child_seen(meta["namespace"], meta["labels"][names.CLUSTER_LABEL], pod=pod)

    if users:

        def user_changed(namespace: str, cluster: str) -> None:
            loops.child_seen(namespace, cluster, pod=True)
            wake_waiting()

        user_events = UserEvents(user_changed)

        @kopf.on.event(names.GROUP, names.VERSION, names.USER_PLURAL, registry=registry, id="user")
        async def user_event(type: str | None, body: Any, **_: Any) -> None:
            user_events.handle_event(body, gone=type == "DELETED")

    if backup_events is not None:
        for kind in (names.BACKUP_PLURAL, names.SCHEDULE_PLURAL):

            @kopf.on.event(names.GROUP, names.VERSION, kind, registry=registry, id=kind)
            async def backup_event(type: str | None, body: Any, **_: Any) -> None:
                assert backup_events is not None
                backup_events.handle_event(body, gone=type == "DELETED")

    return registry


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
    """Watches the comma-separated namespaces in `namespace`, or all namespaces if it is empty, until SIGTERM or SIGINT.

    Call this only after the API server serves RaftClusters. If a watch is started earlier, it never receives events.

    If `users` is True, RaftUsers are watched too. The argument `backups` holds the backup loops, and is None if the
    backup resources are not served. Each watch request is recorded in `watches`. The argument `waiting` holds a single
    loop for all RaftUsers that no cluster's loop handles.
    """
    logging.getLogger("kopf.objects").setLevel(logging.WARNING)  # at INFO, kopf logs every successful handler call
    where: dict[str, Any] = {"namespaces": namespace.split(",")} if namespace else {"clusterwide": True}
    registry = build_watch_registry(loops, on_exit, users=users, backups=backups, watches=watches, waiting=waiting)
    await kopf.operator(registry=registry, standalone=True, **where)
