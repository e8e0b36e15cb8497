"""Finds out to which clusters the endpoints of a command belong.

The survey never fails a command, and ignores an endpoint that does not respond in time.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Mapping, Sequence

import httpx

from oarlock.base.shared_resource import SharedResource
from oarlock.cli.redaction import without_credentials

SURVEY_SECONDS = 0.5  # An unresponsive member delays a command by this time.
SEVERAL_CLUSTERS = "the endpoints belong to different clusters"
KEEP_ONE_CLUSTER = "Each cluster has its own keys and locks, so use only the endpoints of the cluster with your data."

Connection = Callable[[], contextlib.AbstractContextManager[httpx.Client]]
Clusters = Mapping[str, str | None]
"""Maps the URL of each member that responded to its cluster ID, or to None if the member has no cluster."""


def survey(connection: Connection, urls: Sequence[str], status_path: str) -> Clusters:
    """Asks all endpoints concurrently. Sends nothing if there is only one.

    A request may outlast this call. The context of `connection` ends only after the last request.
    """
    distinct = list(dict.fromkeys(urls))
    if len(distinct) < 2:
        return {}
    found: dict[str, str | None] = {}
    shared = SharedResource(connection)

    def ask(url: str) -> None:
        with contextlib.suppress(Exception):  # The command's own request reports what is wrong with an endpoint.
            response = shared.call(lambda http: http.get(url + status_path, timeout=SURVEY_SECONDS))
            cluster_id = response.json()["cluster_id"]
            found[url] = None if cluster_id is None else str(cluster_id)

    # No timeout applies to a DNS lookup, so the process must be able to exit without these threads.
    threads = [threading.Thread(target=ask, args=(url,), daemon=True) for url in distinct]
    with shared, contextlib.suppress(RuntimeError):  # The host may have run out of threads.
        for thread in threads:
            thread.start()
        deadline = time.monotonic() + SURVEY_SECONDS
        for thread in threads:
            thread.join(deadline - time.monotonic())
    return {url: found[url] for url in distinct if url in found}


def idle_last(urls: Sequence[str], clusters: Clusters) -> list[str]:
    """Moves the members without a cluster to the end, provided that another member has one."""
    return sorted(urls, key=lambda url: clusters.get(url, "") is None) if any(clusters.values()) else list(urls)


def describe_split(clusters: Clusters) -> str:
    """Lists the clusters with their endpoints if there are several clusters, and otherwise returns ""."""
    urls_of: dict[str, list[str]] = {}
    for url, cluster_id in clusters.items():
        if cluster_id is not None:
            urls_of.setdefault(cluster_id, []).append(without_credentials(url))
    return "; ".join(f"{name} at {', '.join(urls)}" for name, urls in urls_of.items()) if len(urls_of) > 1 else ""
