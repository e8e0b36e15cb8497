"""Provides the Kubernetes API client, loads its credentials, and manages the Lease of each cluster.

The reconcilers depend on the protocol `Kube`, which takes and returns manifests as dicts. `KubeClient` implements it
without caching, and `CachingClient` wraps that client so that an idle poll needs no requests. `Lease` is the basis of
both `ClusterLease` and the operator's leader election. See safety rule 44 (one operator per cluster).

Invariants:
* Cached objects can only show that there is nothing to do. A reconcile that has used the cache starts again with direct
  reads before it writes.
* An object is cached only while a watch reports its changes.
* The expiry of a Lease is measured on the local monotonic clock, so differences between clocks do not affect it.
"""
