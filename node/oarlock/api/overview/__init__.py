"""Collects and evaluates the status of the whole cluster, for `GET /v1/overview`.

The web console and `oarlock top` display the overview. `OverviewCollector` polls the peers' admin APIs and builds an
`Observation`, from which pure functions such as `find_problems` and `overview_response` derive the response. Each
member records its own events and load at all times, and a collection merges those records.

Invariants:
* Only a request starts a collection, and all viewers share its result.
* The overview needs no leader, and the wait for an unresponsive peer is limited, so it works during an outage.
* The overview never contains keys, values or token names, because a member without a leader may accept a revoked token
  for it. See safety rule 36 (replicated permissions).
"""
