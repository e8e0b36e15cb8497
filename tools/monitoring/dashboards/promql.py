"""Builds the PromQL expressions that the dashboard's panels use.

* Members are selected only by the labels `namespace` and `pod`, which every common scrape configuration for Pods adds.
  A cluster's Pods are named `<cluster>-<ordinal>`. The operator's series have their own `namespace` and `raft_cluster`
  labels. Their label `cluster` is not used, because Thanos and similar systems often overwrite it.
* Every query aggregates away the label `instance`, which changes when a Pod is replaced.
* Counters are shown as rates. Counters of rare events are shown as whole numbers, so that a single event is visible.
"""

MEMBERS = 'namespace="$namespace",pod=~"$pod"'
CLUSTER = 'namespace="$namespace",pod=~"$cluster-[0-9]+"'
OPERATOR = 'namespace="$namespace",raft_cluster="$cluster"'
EVERY = "$__rate_interval"
STEP = "$__interval"


def m(metric: str, matcher: str = "") -> str:
    """Selects a metric's series for the chosen members."""
    return f"{metric}{{{','.join(filter(None, (MEMBERS, matcher)))}}}"


def o(metric: str) -> str:
    """Selects an operator metric's series for the chosen cluster."""
    return f"{metric}{{{OPERATOR}}}"


def rate(selected: str, by: str = "pod") -> str:
    return f"sum by ({by}) (rate({selected}[{EVERY}]))"


def aggregate(function: str, series: str, *labels: str) -> str:
    return f"{function} by ({', '.join(labels)}) ({series})"


def by_pod(series: str) -> str:
    return aggregate("max", series, "pod")


def gauge(metric: str) -> str:
    """Returns one series of a gauge for each chosen member."""
    return by_pod(m(metric))


def by_peer(metric: str) -> str:
    """Returns one series for each peer's Pod, across leader changes and the new node ID of a replaced member."""
    distinct = f'label_replace({m(metric)}, "node_id", "$1", "peer", "(.+)")'  # Prometheus rejects equal label sets.
    return aggregate("max", f'label_replace({distinct}, "peer", "$1", "peer", "(.+-[0-9]+)-[^-]+")', "peer")


def rise(selected: str, by: str = "pod") -> str:
    """Counts the events since the previous point of a graph. A new or restarted counter is counted from zero.

    `increase` would extrapolate, and would miss the events before a series' first sample.
    """

    def change(series: str) -> str:
        return f"last_over_time({series}[{STEP}]) - last_over_time({series}[1h] offset {STEP})"

    continued = f"{change(selected)} >= 0"
    if MEMBERS in selected:  # A restarted counter may have reached its previous value again.
        continued += f" unless on (pod, instance) {change(m('process_start_time_seconds'))} > 0"
    return f"sum by ({by}) (({continued}) or last_over_time({selected}[{STEP}]))"


def quantile(q: float, selected: str, by: str = "pod") -> str:
    labels = ", ".join(filter(None, ("le", by)))
    return f"histogram_quantile({q}, sum by ({labels}) (rate({selected}[{EVERY}])))"
