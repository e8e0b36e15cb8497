"""Wires up the operator's clients, reconcile loops, watches and probes, and runs them until SIGTERM."""

import asyncio
import contextlib
import random
import signal
import time
from collections.abc import Iterable
from datetime import UTC, datetime
from functools import partial

import httpx
import structlog
from prometheus_client import ProcessCollector

from oarlock.base.http_clients import AsyncHttpClient
from oarlock.version import __version__

from .. import names
from ..admin_client import MemberClient
from ..api.base import Manifest
from ..archiver.observe import ArchiverObserver, fetch_status_over_http
from ..backups.observe import fetch_progress_over_http
from ..backups.reconcile import BackupReconciler
from ..controller.context import ClusterKey, OperatorContext
from ..controller.health_drainer import HealthDrainer
from ..controller.reconcile import Reconciler
from ..controller.rollout_limiter import RolloutLimiter, assume_claim
from ..controller.unserved_users import UnservedUsersReconciler
from ..k8s.cache_watches import CacheWatches
from ..k8s.caching_client import CachingClient
from ..k8s.client import Kube, KubeClient, KubeError
from ..k8s.cluster_lease import ClusterLease
from ..k8s.lease import Lease
from ..k8s.namespaces import NamespaceAccess
from ..metrics import Metrics
from ..settings import CannotStart, MustRestart, Settings
from .election import Election
from .health_server import serve
from .liveness import WatchHealth, supervise
from .loops import STALE_SECONDS, Loops
from .readiness import Readiness
from .watches import REQUIRED, run_watches

log = structlog.get_logger(__name__)


SERVED_SECONDS = 5
SHUTDOWN_SECONDS = 10.0  # kopf needs up to 5 s after its cleanup handlers


class EventLoopHeartbeat:
    """Detects a blocked event loop. A task updates a timestamp every second, and the probe's thread checks its age."""

    def __init__(self) -> None:
        self.last_heartbeat = time.monotonic()

    async def run(self) -> None:
        while True:
            self.last_heartbeat = time.monotonic()
            await asyncio.sleep(1)

    def stale(self) -> bool:
        return time.monotonic() - self.last_heartbeat > STALE_SECONDS / 2


async def wait_until_served(kube: Kube, namespace: str) -> list[Manifest]:
    """Waits until the RaftCluster CRD is available, and returns the RaftClusters in `namespace` (all if empty).

    If a watch is started before its custom resource is served, it never receives events.
    """
    last_message = ""
    while True:
        try:
            if await kube.served():
                return await kube.list(names.API_VERSION, names.KIND, namespace)
            why = f"{names.PLURAL}.{names.GROUP} is not served yet"
        except KubeError as error:
            why = str(error)
        if why != last_message:
            log.info("start_delayed", why=why)
            last_message = why
        await asyncio.sleep(1)


async def explain_unreadable(kube: KubeClient, namespaces: Iterable[str]) -> str:
    """Returns why RaftClusters cannot be listed, or an empty string if they can be listed in at least one namespace."""
    why = ""
    for namespace in namespaces:
        if not (why := await kube.unreadable(namespace)):
            break
    return why


async def are_users_served(kube: Kube) -> bool:
    """Returns True if RaftUsers can be watched. The operator manages RaftClusters even if the result is False."""
    why = await _explain_unserved(kube, names.USER_PLURAL, "does not watch RaftUsers for changes")
    if why:
        log.warning("raftusers_not_watched", why=why)
    return not why


async def are_backups_served(kube: Kube) -> bool:
    """Returns True if RaftBackups and their schedules can be watched.

    The operator manages RaftClusters even if the result is False.
    """
    for plural in (names.BACKUP_PLURAL, names.SCHEDULE_PLURAL):
        if why := await _explain_unserved(kube, plural, "takes no backups"):
            log.warning("raftbackups_not_watched", why=why)
            return False
    return True


async def _explain_unserved(kube: Kube, plural: str, otherwise: str) -> str:
    """Returns a warning if the API server does not serve the custom resource `plural`, or else an empty string.

    The check is repeated for a few seconds, because CustomResourceDefinitions that are installed together become
    available at different times. `otherwise` is the last phrase of the warning. It says what the operator cannot do
    without the resource.
    """
    for _ in range(SERVED_SECONDS):
        try:
            if await kube.served(plural):
                return ""
        except KubeError:
            return ""  # the check failed, so assume that the resource is served
        await asyncio.sleep(1)
    return (
        f"{plural}.{names.GROUP} is not served; install its CustomResourceDefinition. Until then, "
        f"the operator manages RaftClusters as usual but {otherwise}."
    )


async def restart_when_served(kube: Kube, missing: Iterable[tuple[str, ...]]) -> None:
    """Raises MustRestart once custom resources that were missing at startup have been installed.

    Each tuple in `missing` is a group of resources that depend on each other. The function waits until a whole group is
    installed.

    A restart is needed because the watches are set up only once.
    """
    while True:
        await asyncio.sleep(SERVED_SECONDS)
        for plurals in missing:
            with contextlib.suppress(KubeError):  # the readiness probe reports an unreachable API server
                if all([await kube.served(plural) for plural in plurals]):
                    raise MustRestart(f"{plurals[0]}.{names.GROUP} is served now, and watching it requires a restart")


async def restart_when_hung(ended: asyncio.Event) -> None:
    """Raises MustRestart if kopf does not exit soon after its watches have ended. A failed watch makes kopf hang."""
    await ended.wait()
    await asyncio.sleep(SHUTDOWN_SECONDS)
    raise MustRestart("the watches have ended; the preceding log lines have the cause")


def reserve_rollout_slots(
    clusters: Iterable[Manifest], rollout_limiter: RolloutLimiter, loops: Loops, default_image: str
) -> None:
    """Restores the `RolloutLimiter` claims of the clusters whose rolling update is unfinished or has failed.

    This happens before any other cluster can request a slot. The loops of these clusters are also started here. If one
    of the RaftClusters has been deleted in the meantime, its loop notices the deletion and releases the slot.
    """
    for cluster in clusters:
        if (claim := assume_claim(cluster, default_image)) is not None:
            meta = cluster["metadata"]
            rollout_limiter.hold(meta["uid"], claim)
            loops.cluster_seen(meta["namespace"], meta["name"], meta["uid"], None)


def cancel_on_signals() -> None:
    """Makes SIGTERM and SIGINT cancel the current task. Once the watches start, kopf installs its own handlers."""
    task = asyncio.current_task()
    assert task is not None
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, task.cancel)


async def operate(settings: Settings) -> None:
    """Runs the operator until SIGTERM or SIGINT. A signal during startup cancels this coroutine.

    Raises CannotStart or MustRestart. After MustRestart, kopf may have left tasks that cannot be cancelled.
    """
    cancel_on_signals()
    client = await KubeClient.connect()
    http = AsyncHttpClient(trust_env=False, limits=httpx.Limits(max_keepalive_connections=50))
    members, metrics, heartbeat = MemberClient(http), Metrics(), EventLoopHeartbeat()
    rollout_limiter = RolloutLimiter(settings.rolling_clusters)
    ProcessCollector(registry=metrics.registry)
    namespaces = settings.watch_namespace.split(",")
    cache_watches = CacheWatches(client, time.monotonic, cluster_wide=not settings.watch_namespace)
    access = NamespaceAccess(time.monotonic, on_missing=metrics.forget_backups)
    kube = CachingClient(client, cache_watches.cache, access)
    # Leases have their own connections, so that a burst of reconciles does not delay a renewal.
    lease_client, election_client = KubeClient(client.configuration), KubeClient(client.configuration)
    election = None
    if settings.leader_lease:
        metadata = {"name": settings.leader_lease, "namespace": settings.namespace}
        election = Election(Lease(election_client, metadata, settings.identity, time.monotonic))
        election.lease.common_metadata = settings.model_dump()["leader_lease_metadata"]

    context = OperatorContext(
        kube=kube,
        members=members,
        metrics=metrics,
        rollout_limiter=rollout_limiter,
        monotonic=time.monotonic,
        wall=lambda: datetime.now(UTC),
        default_image=settings.node_image,
        keeps_repositories=settings.keeps_repositories,
        operator_namespace=settings.namespace,
        watch_namespace=settings.watch_namespace,
    )

    def make(namespace: str, name: str, uid: str) -> Reconciler:
        lease = ClusterLease(
            lease_client,
            namespace,
            name,
            uid,
            settings.identity,
            time.monotonic,
            leadership=election.lease if election else None,
            in_background=True,
        )
        archiver = ArchiverObserver(kube, settings.image, partial(fetch_status_over_http, http), time.monotonic)
        drainer = HealthDrainer(context, lease, in_background=True)
        return Reconciler(context, ClusterKey(namespace, name, uid), lease, archiver, drainer)

    loops = Loops(
        make, monotonic=time.monotonic, rng=random.Random(), on_count=metrics.clusters.set, on_gone=metrics.forget
    )

    def make_backups(namespace: str, name: str, uid: str) -> BackupReconciler:
        return BackupReconciler(
            namespace,
            kube=kube,
            image=settings.image,
            metrics=metrics,
            wall=lambda: datetime.now(UTC),
            fetch_progress=partial(fetch_progress_over_http, http),
        )

    backups = Loops(make_backups, monotonic=time.monotonic, rng=random.Random())

    waiting = Loops(
        lambda *_: UnservedUsersReconciler(
            kube, settings.watch_namespace, lambda: datetime.now(UTC), conditions=metrics.conditions
        ),
        monotonic=time.monotonic,
        rng=random.Random(),
    )
    watches, ended = WatchHealth(time.monotonic, namespaces), asyncio.Event()

    async def stop_loops() -> None:
        await asyncio.gather(loops.stop(), backups.stop(), waiting.stop())

    async def on_exit() -> None:
        try:
            await stop_loops()
        finally:
            ended.set()

    def check_liveness() -> str:
        if ended.is_set():
            return "the watches have ended"
        if why := watches.dead():
            return why
        if heartbeat.stale():
            return "the event loop is blocked"
        stale = [*loops.stale(), *backups.stale(), *waiting.stale()]
        return f"these loops have died or have not finished a reconcile in time: {', '.join(stale)}" if stale else ""

    readiness = Readiness(time.monotonic)

    def unready() -> str:
        return readiness.unready() or watches.rejected(REQUIRED) or (election.error if election else "")

    metrics.ready.set_function(lambda: not unready())
    try:
        _, stop_serving = serve(settings.host, settings.port, metrics.registry, check_liveness, unready)
    except OSError as error:
        raise CannotStart(f"cannot listen on {settings.host}:{settings.port}: {error.strerror}") from None
    ready = readiness.run(lambda: explain_unreadable(client, namespaces))
    background_tasks = [
        asyncio.create_task(heartbeat.run(), name="pulse"),
        asyncio.create_task(ready, name="readiness"),
        asyncio.create_task(restart_when_hung(ended), name="end of the watches"),
    ]
    try:
        log.info("operator_started", version=__version__, identity=settings.identity, node_image=settings.node_image)
        if election is not None:
            await election.wait_until_leader()
            background_tasks.append(asyncio.create_task(election.stay_leader(), name="leader election"))
        metrics.leader.set(1)
        reserve_rollout_slots(
            await wait_until_served(kube, settings.watch_namespace), rollout_limiter, loops, settings.node_image
        )
        users = await are_users_served(kube)
        served = backups if await are_backups_served(kube) else None
        optional = {(names.USER_PLURAL,): users, (names.BACKUP_PLURAL, names.SCHEDULE_PLURAL): served is not None}
        missing = [plurals for plurals, watched in optional.items() if not watched]
        background_tasks.append(asyncio.create_task(restart_when_served(kube, missing), name="missing resources"))
        watching = run_watches(
            loops,
            on_exit,
            settings.watch_namespace,
            users=users,
            backups=served,
            watches=watches,
            waiting=waiting if users else None,
        )
        await supervise(asyncio.create_task(watching, name="watches"), background_tasks)
    finally:
        await stop_loops()  # kopf's cleanup handler does this only if the watches had started
        for task in background_tasks:
            task.cancel()
        if election is not None:
            await election.lease.release()
        await cache_watches.stop()
        await members.close()
        await election_client.close()
        await lease_client.close()
        await client.close()
        stop_serving()
