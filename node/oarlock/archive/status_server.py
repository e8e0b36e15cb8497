"""Serves an archiver's `/livez`, `/status` and `/metrics`. They contain no keys or values."""

from collections.abc import Iterator

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import Metric as Family
from prometheus_client.registry import Collector

from oarlock.api.http.asgi import JSON, Receive, Scope, Send, respond, respond_problem
from oarlock.api.http.errors import ApiError
from oarlock.api.metrics.prometheus import CONTENT_TYPE, build_family
from oarlock.archive.metrics import ARCHIVER_METRICS
from oarlock.archive.writing.state import ArchiverState


class StatusApp(Collector):
    def __init__(self, state: ArchiverState) -> None:
        self._state = state
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def collect(self) -> Iterator[Family]:
        return (build_family(metric, metric.read(self._state)) for metric in ARCHIVER_METRICS)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["path"] == "/metrics":
            await respond(send, 200, [(b"content-type", CONTENT_TYPE)], generate_latest(self._registry))
        elif scope["path"] in ("/livez", "/status"):
            await respond(send, 200, [JSON], self._state.status().model_dump_json().encode())
        else:
            await respond_problem(
                send, ApiError("no_such_route", "an archiver serves /livez, /status and /metrics"), []
            )
