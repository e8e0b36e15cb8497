"""Decides which member creates a new cluster. Embedded members and `oarlock cluster bootstrap` share this rule.

Details of safety rule 16 (cluster ID binding):

* A list of members creates a cluster only if every listed member belongs to none, and only on the first member.
  `oarlock cluster bootstrap` orders the list by node ID and derives its request ID from it, so repeated runs send one
  request to one member. The cluster rejects writes until all listed members are voters, so two runs with overlapping
  lists cannot both succeed. Embedded members likewise require as many voters as `join` has members. An embedded member
  that has a token bootstraps only with `bootstrap=True`, because a stopped cluster leaves no evidence
  (`runtime/bootstrap_guard.py`).
"""

from collections.abc import Mapping, Sequence

from oarlock.cluster.remedies import START_EMPTY
from oarlock.errors import CallError
from oarlock.wire.admin_models import StatusResponse


def member_to_bootstrap(urls: Sequence[str], statuses: Mapping[str, StatusResponse]) -> str | None:
    """Returns the first URL if every listed member has reported that it belongs to no cluster, and otherwise None.

    Callers that use the same order choose the same member, and a member can be bootstrapped only once, so they create
    one cluster. A member that has not responded may hold the data of an existing cluster.
    """
    return urls[0] if all(url in statuses and statuses[url].cluster_id is None for url in urls) else None


def check_no_known_cluster(statuses: Mapping[str, StatusResponse]) -> None:
    """Raises CallError if a listed member knows of a cluster. The first member can check only its own evidence."""
    for url, status in statuses.items():
        if status.known_cluster is not None:
            text = f"no empty cluster was created, because {url} reports: {status.reason}. {START_EMPTY}"
            raise CallError(text, reason="cluster_exists")
