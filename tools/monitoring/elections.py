"""Builds the PromQL expression that counts a cluster's elections, for the dashboard and the alerts.

* Each election starts a new term, so the count is a difference of terms. Unlike a member's counters, the term survives
  restarts, and it includes the elections that the member missed.
* Terms are compared only within one cluster ID, because a restored or re-created cluster starts at an unrelated term.
"""

from collections.abc import Callable

ID = "raft_cluster_id"


def elections(aggregate: Callable[..., str], selector: str, window: str, lookback: str) -> str:
    """Returns the number of elections in `window`, counted from the highest term in the `lookback` before it.

    `aggregate(function, series, *labels)` must return one series for each cluster and each value of the labels.
    """

    def terms(metric: str, *labels: str) -> tuple[str, str, str]:
        return (
            aggregate("max", f"max_over_time({metric}{selector}[{lookback}] offset {window}) > 0", *labels),
            aggregate("min", f"min_over_time({metric}{selector}[{window}]) > 0", *labels),
            aggregate("max", f"max_over_time({metric}{selector}[{window}])", *labels),
        )

    before, first, last = terms("oarlock_raft_leader_term", ID)
    exact = aggregate("sum", f"clamp_min({last}\n  - ({before}\n  or {first}), 0)")
    # Only a member with a leader exports the cluster ID. The plain term is used if the window starts without one.
    old_before, old_first, old_last = terms("oarlock_raft_term")
    return (
        f"(clamp_min({old_last}\n  - {old_before}, 0)\n  unless ignoring ({ID}) {before})\n"
        f"or {exact}\n"
        f"or clamp_min({old_last}\n  - ({old_before}\n  or {old_first}), 0)"
    )
