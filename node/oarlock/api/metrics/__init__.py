"""Declares the metrics that a member computes during a scrape, and renders all of its metrics for Prometheus.

The member maintains only simple counters while it serves requests. `Exposition.render` converts those counters during a
scrape, and evaluates each declaration in `MEMBER_METRICS`, and in `MACHINE_METRICS` and `ETCD_METRICS` if they apply.
See `oarlock.base.metric_declarations` for the form of a declaration.

Invariants:
* Clients cannot choose label values, so they cannot create time series. See safety rule 33 (bounded resources).
* A member's metric that needs a damaged record is omitted, so that the scrape can still report the damage.
"""
