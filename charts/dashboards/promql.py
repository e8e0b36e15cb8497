"""Builds the PromQL expressions that the dashboard's panels use.

* Members are selected only by the labels `namespace` and `pod`, which every common scrape configuration for Pods adds.
  A cluster's Pods are named `<cluster>-<ordinal>`. The operator's series have their own `namespace` and `cluster`
  labels.
* Counters are shown as rates. Counters of rare events are shown as increases, so that a single event is visible.
"""

from __future__ import annotations

MEMBERS = 'namespace="$namespace",pod=~"$pod"'
OPERATOR = 'namespace="$namespace",cluster="$cluster"'
EVERY = "$__rate_interval"


def m(metric: str, matcher: str = "") -> str:
    """Selects a metric's series for the chosen members."""
    return f"{metric}{{{','.join(filter(None, (MEMBERS, matcher)))}}}"


def o(metric: str) -> str:
    """Selects an operator metric's series for the chosen cluster."""
    return f"{metric}{{{OPERATOR}}}"


def rate(selected: str, by: str = "pod") -> str:
    return f"sum by ({by}) (rate({selected}[{EVERY}]))"


def rise(selected: str, by: str = "pod") -> str:
    return f"sum by ({by}) (increase({selected}[{EVERY}]))"


def quantile(q: float, selected: str, by: str = "pod") -> str:
    labels = ", ".join(filter(None, ("le", by)))
    return f"histogram_quantile({q}, sum by ({labels}) (rate({selected}[{EVERY}])))"
