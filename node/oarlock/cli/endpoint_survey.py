"""Finds out to which clusters the endpoints of a command belong.

The survey never fails a command, and ignores an endpoint that does not respond in time.
"""

import contextlib
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any

import httpx

from oarlock.base.shared_resource import SharedResource
from oarlock.client.cluster_identity import Clusters, clusters_in, status_in
from oarlock.client.retries import SURVEY_SECONDS

Connection = Callable[[], contextlib.AbstractContextManager[httpx.Client]]


def survey(connection: Connection, urls: Sequence[str], status_path: str) -> Clusters:
    """Asks all endpoints concurrently. Sends nothing if there is only one.

    A request may outlast this call. The context of `connection` ends only after the last request.
    """
    distinct = list(dict.fromkeys(urls))
    if len(distinct) < 2:
        return {}
    found: dict[str, dict[str, Any]] = {}
    shared = SharedResource(connection)

    def ask(url: str) -> None:
        with contextlib.suppress(Exception):  # The command's own request reports what is wrong with an endpoint.
            response = shared.call(lambda http: http.get(url + status_path, timeout=SURVEY_SECONDS))
            if status := status_in(response):
                found[url] = status

    # No timeout applies to a DNS lookup, so the process must be able to exit without these threads.
    threads = [threading.Thread(target=ask, args=(url,), daemon=True) for url in distinct]
    with shared, contextlib.suppress(RuntimeError):  # The host may have run out of threads.
        for thread in threads:
            thread.start()
        deadline = time.monotonic() + SURVEY_SECONDS
        for thread in threads:
            thread.join(deadline - time.monotonic())
    return clusters_in({url: found[url] for url in distinct if url in found})


def idle_last(urls: Sequence[str], clusters: Clusters) -> list[str]:
    """Moves the members without a cluster to the end, provided that another member has one."""
    return sorted(urls, key=lambda url: clusters.get(url, "") is None) if any(clusters.values()) else list(urls)
