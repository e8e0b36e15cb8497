"""Serves etcd's `/version`, `/health`, `/livez` and `/readyz` on the client port. They need no token.

As in etcd, the metrics port serves them too, except for `/version`.

Unlike the probes below `/healthz`, `/health` and `/readyz` confirm with the leader that the member can serve a
linearizable read. Anybody can call these endpoints, so their responses reveal only error codes and member states.
"""

from collections.abc import Collection
from time import perf_counter
from typing import Final
from urllib.parse import parse_qs

import msgspec

from oarlock.api.counters import OTHER, HttpCounts
from oarlock.api.etcd.cluster import active_alarms
from oarlock.api.etcd.headers import ETCD_CLUSTER_VERSION, ETCD_VERSION
from oarlock.api.http.asgi import JSON, NO_STORE, Receive, Scope, Send, respond, respond_problem
from oarlock.api.http.errors import ApiError
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.runtime.errors import RequestError
from oarlock.runtime.status import state_of
from oarlock.service.consensus import Consensus
from oarlock.service.deadlines import DeadlineExceeded
from oarlock.version import __version__

_CHECKS: Final = {
    "/livez": ("serializable_read",),
    "/readyz": ("data_corruption", "serializable_read", "linearizable_read", "non_learner"),
}
"""The checks of each endpoint, with etcd's names. Each check also has its own path below the endpoint."""

HEALTH_PATHS: Final = frozenset(
    ("/health", *_CHECKS, *(f"{path}/{check}" for path, checks in _CHECKS.items() for check in checks))
)
PATHS: Final = HEALTH_PATHS | {"/version"}

_TEXT: Final = (b"content-type", b"text/plain; charset=utf-8")
_VERSIONS: Final = {
    "etcdserver": ETCD_VERSION,
    "etcdcluster": ETCD_CLUSTER_VERSION,
    "storage": ETCD_CLUSTER_VERSION,
    "oarlock": __version__,
}

type _Query = dict[str, list[str]]


class Probes:
    """The ASGI application for etcd's version and health endpoints."""

    def __init__(self, consensus: Consensus, counts: HttpCounts) -> None:
        self._consensus, self._node, self._counts = consensus, consensus.node, counts

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        started, path = perf_counter(), scope["path"]
        if scope["method"] not in ("GET", "HEAD"):
            allow = [(b"allow", b"GET, HEAD")]
            error = ApiError("method_not_allowed", "this route supports only GET and HEAD", headers=allow)
            await respond_problem(send, error, [])
            self._counts.add(OTHER, error.status, perf_counter() - started)
            return
        query = parse_qs(scope["query_string"].decode("latin-1"), keep_blank_values=True)
        if path == "/version":
            healthy, content_type, body = True, JSON, msgspec.json.encode(_VERSIONS)
        elif path == "/health":
            reason = await self._unhealthy(
                query.get("exclude", ()), serializable="true" in query.get("serializable", ())
            )
            healthy, content_type = not reason, JSON
            body = msgspec.json.encode({"health": "true" if healthy else "false", "reason": reason})
        else:
            (healthy, body), content_type = await self._run_checks(path, query), _TEXT
        status = 200 if healthy else 503
        await respond(send, status, [content_type, NO_STORE], body)
        self._counts.add(f"GET {path}", status, perf_counter() - started)

    async def _unhealthy(self, excluded: Collection[str], *, serializable: bool) -> str:
        """Returns etcd's message for why the member is unhealthy. Returns an empty string if it is healthy."""
        for name in map(pb.AlarmType.Name, active_alarms(self._node.status())):
            if name not in excluded:
                return f"ALARM {name}"
        if not serializable and not self._node.leader:
            return "RAFT NO LEADER"
        failure = await self._failure("serializable_read" if serializable else "linearizable_read")
        return failure and f"RANGE ERROR:{failure}"

    async def _run_checks(self, path: str, query: _Query) -> tuple[bool, bytes]:
        names = [name for name in _CHECKS.get(path, ()) if name not in query.get("exclude", ())]
        if path not in _CHECKS:
            names = [path.rpartition("/")[2]]
        # A restart does not help a member that cannot serve reads yet, so any response proves that it is alive.
        failures = {name: "" if path.startswith("/livez") else await self._failure(name) for name in names}
        lines = "".join(
            f"[-]{name} failed: {detail}\n" if detail else f"[+]{name} ok\n" for name, detail in failures.items()
        )
        if any(failures.values()):
            return False, lines.encode()
        return True, (f"{lines}ok\n" if "verbose" in query else "ok\n").encode()

    async def _failure(self, check: str) -> str:
        """Runs one health check. Returns the reason for the failure, or an empty string if the check passes."""
        node = self._node
        state = state_of(node.lifecycle)[0]
        if check == "data_corruption":
            return "alarm activated: CORRUPT" if pb.CORRUPT in active_alarms(node.status()) else ""
        if check == "non_learner":
            return "not supported for learner" if self._is_learner() else ""
        if not node.ready and not self._is_learner():
            return f"the member is not ready; its state is {state}"
        try:
            if check == "linearizable_read":
                await self._consensus.read_barrier()
        except RequestError as error:
            return error.code
        except DeadlineExceeded:
            return "timeout"
        return ""

    def _is_learner(self) -> bool:
        driver = self._node.driver
        learners = driver.core.committed_placed.configuration.learners if driver is not None else ()
        return any(learner.id == self._node.node_id for learner in learners)
