"""Defines the dashboard row about the archiver. Its panels are empty for a cluster without an archiver."""

from tools.monitoring.dashboards.kit import Panel, Query, graph
from tools.monitoring.dashboards.promql import rate

# The name ends with a number on hosts, and with a suffix without vowels on Kubernetes. Excluding vowels keeps out the
# archiver of another cluster, such as `mail-archiver` beside `mail`.
ARCHIVER = 'namespace="$namespace",pod=~"$cluster-archiver-[^aeiou]+"'


def _gauge(name: str) -> str:
    return f"max(oarlock_archive_{name}{{{ARCHIVER}}})"


def _rate(name: str) -> str:
    return rate(f"oarlock_archive_{name}_total{{{ARCHIVER}}}", "namespace")


def archive() -> list[Panel]:
    return [
        graph(
            "Archive lag",
            "How much of the recent past could not be restored if every member were lost now. Normal: at most a few "
            "seconds more than the upload interval.",
            "s",
            Query(_gauge("lag_seconds"), "lag"),
        ),
        graph(
            "Age of restorable points",
            "The restorable period of the current timeline. Normal: the earliest point becomes as old as the "
            "retention period, the newest base is at most a day old, and the latest point is at most a minute old.",
            "s",
            Query(f"time() - {_gauge('earliest_timestamp_seconds')}", "earliest point"),
            Query(f"time() - {_gauge('base_timestamp_seconds')}", "newest base"),
            Query(f"time() - {_gauge('latest_timestamp_seconds')}", "latest point"),
        ),
        graph(
            "Archive gaps and failures",
            "Periods that cannot be restored, and failed attempts to read the log or to use the store. Normal: no "
            "gaps, and failures only during an election.",
            "short",
            Query(_gauge("gaps"), "gaps"),
            Query(_rate("failures"), "failures per second"),
        ),
        graph(
            "Archive uploads",
            "The data that the archiver stores, and the data that waits for its upload. Normal: the rate follows the "
            "writes, with a peak for each base, and almost nothing waits.",
            "bytes",
            Query(_rate("uploaded_bytes"), "uploaded per second"),
            Query(_gauge("spool_bytes"), "waiting"),
        ),
    ]
