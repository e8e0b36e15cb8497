"""Keeps a client in one cluster, and decides when a different cluster has replaced it. This module does no I/O.

* A client adopts the first cluster that it sees, and names it in each request. A member of a different cluster rejects
  the request before it acts. Release 0.7 ignores the header, so the client also checks each response.
* A restore changes the cluster ID at the same URLs. The client follows once more of its cluster's URLs report the new
  ID than the old one, and the old cluster has served no request for a moment. A URL that has never served the client's
  cluster does not count, because it may be a mistake.
* If the endpoints change so that none of the cluster's URLs is left, the client starts over like a new client.
"""

import logging
import time
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import quote, unquote

import httpx

from oarlock.errors import Error

log = logging.getLogger("oarlock.client")

CLUSTER_HEADER = "oarlock-cluster"
FOLLOW_SECONDS = 1.0  # The retries in this time find the old cluster if a load balancer still leads to it.
RETURN_SECONDS = 30.0  # This replaces FOLLOW_SECONDS for a cluster that the client has left, so it does not alternate.

SEVERAL_CLUSTERS = "the endpoints belong to different clusters"
KEEP_ONE_CLUSTER = "Each cluster has its own keys and locks, so use only the endpoints of the cluster with your data."

Clusters = Mapping[str, str | None]
"""Maps the URL of each member that responded to its cluster ID, or to None if the member has no cluster."""


class ClusterIdentity:
    """The cluster of one client. Cluster IDs are percent-encoded, as in the header.

    Threads share this object without a lock. The ID and its URLs are therefore replaced together.
    """

    def __init__(self, urls: Callable[[], list[str]]) -> None:
        self._urls = urls
        self._own: tuple[str, set[str]] = "", set()  # the ID, and the URLs that have ever reported it
        self._latest: dict[str, str] = {}  # the ID in the latest result of each URL, which may be empty
        self._former: set[str] = set()
        self.surveyed_urls: list[str] = []  # the endpoints at the time of the latest successful survey
        self._doubted_at: float | None = None  # when one of the cluster's URLs began to report a different ID

    @property
    def id(self) -> str:
        """The ID of the client's cluster, or an empty string if it is not known yet."""
        cluster, urls = self._own
        return "" if urls.isdisjoint(self._urls()) else cluster

    def has_replaced(self, cluster: str) -> bool:
        """Returns True if the client has left `cluster` for a different one."""
        return bool(cluster) and self.id not in ("", cluster)

    def adopt(self, clusters: Clusters) -> None:
        """Records the result of a survey. Raises Error if the client would have to choose between clusters."""
        if not self.id and (split := describe_split(clusters)):
            raise Error(f"{SEVERAL_CLUSTERS}: {split}. {KEEP_ONE_CLUSTER}", code="several_clusters", status=400)
        for url, cluster in clusters.items():
            self.observe(url, quote(cluster or "", safe="+"))
        if any(clusters.values()):
            self.surveyed_urls = self._urls()

    def observe(self, url: str, cluster: str, *, has_served: bool = False) -> None:
        """Records the ID that a URL has reported. Pass an empty ID if the URL reported none, or did not respond."""
        self._latest[url] = cluster
        if not cluster or url not in self._urls():
            return
        own, urls = self._own
        if cluster == own:
            urls.add(url)
            if has_served:
                self._doubted_at = None
        elif not self.id or (url in urls and self._is_successor(cluster)):
            self._own = cluster, {url for url, latest in self._latest.copy().items() if latest == cluster}
            self._doubted_at = None
            if own:
                self._former.add(own)
                log.warning("The client now uses the cluster %s, which has replaced %s", unquote(cluster), unquote(own))

    def mismatch(self, url: str, found: str, expected: str) -> Error:
        """Returns the error for a response from the cluster `found`. It is temporary, because a retry may succeed."""
        if found == self.id:
            reason = (
                f"the cluster {unquote(found)} has replaced {unquote(expected)} during this call; later calls use the"
                " new cluster"
            )
            return Error(reason, code="cluster_changed", retryable=True, status=421)
        remedy = "correct the endpoints, or create a new client if that cluster was replaced"
        if url in self._own[1]:
            remedy = "if the cluster was restored, try again, because the client follows once most endpoints agree"
        own = unquote(self.id or expected)
        reason = f"{url} belongs to the cluster {unquote(found)}, but this client uses {own}; {remedy}"
        return Error(reason, code="other_cluster", retryable=True, status=421)

    def _is_successor(self, cluster: str) -> bool:
        now, doubted_at = time.monotonic(), self._doubted_at
        if doubted_at is None:
            self._doubted_at = doubted_at = now
        own, urls = self._own
        reports = [self._latest.get(url) for url in self._urls() if url in urls]
        seconds = RETURN_SECONDS if cluster in self._former else FOLLOW_SECONDS
        return now - doubted_at >= seconds and reports.count(cluster) > reports.count(own)


def only_in(cluster: str) -> dict[str, str]:
    """Returns the header for a request that is meaningful only in `cluster`, which may be unknown and thus empty."""
    return {CLUSTER_HEADER: cluster} if cluster else {}


def status_in(response: httpx.Response) -> dict[str, Any] | None:
    """Returns the member's status in the response to a survey, or None. Raises ValueError if the body is not JSON.

    A member that rejects the credentials still names its cluster in a header. It counts only if it has a leader,
    because a quorum recovery may otherwise have left it behind.
    """
    if response.status_code in (401, 403):
        cluster, leader = response.headers.get(CLUSTER_HEADER), response.headers.get("oarlock-leader")
        return {"cluster_id": unquote(cluster), "leader": leader} if cluster and leader else None
    status = response.json()
    return status if isinstance(status, dict) and "cluster_id" in status else None


def clusters_in(statuses: Mapping[str, Mapping[str, Any]]) -> Clusters:
    """Takes the status from each URL. A leaderless member that a quorum recovery has left behind has no cluster."""
    recovered = [status.get("recovered_from") for status in statuses.values()]
    clusters: dict[str, str | None] = {}
    for url, status in statuses.items():
        cluster = status["cluster_id"]
        clusters[url] = None if cluster is None or (cluster in recovered and not status.get("leader")) else str(cluster)
    return clusters


def describe_split(clusters: Clusters) -> str:
    """Lists the clusters with their endpoints if there are several clusters, and otherwise returns ""."""
    urls_of: dict[str, list[str]] = {}
    for url, cluster in clusters.items():
        if cluster is not None:
            urls_of.setdefault(cluster, []).append(url)
    return "; ".join(f"{name} at {', '.join(urls)}" for name, urls in urls_of.items()) if len(urls_of) > 1 else ""
