"""Implements the Kubernetes operator, which creates, scales, updates and repairs RaftClusters.

`manager` runs one loop for each RaftCluster, and `Reconciler` in `controller` performs each reconcile. A reconcile
reads an `ObservedState` (`state`), interprets it (`diagnosis`), chooses the writes (`planner` and `resources`),
performs them, and reports the result (`status`). `backups` has separate loops. The operator reaches Kubernetes through
`k8s`, and the members' admin API through `MemberClient`. docs/development/architecture.md follows a reconcile
through the code.

Invariants:
* The packages `api`, `state`, `resources`, `diagnosis`, `planner` and `status` do no I/O.
* Each reconcile plans again from the observed state, and performs at most one action. Decisions that must survive a
  restart are stored in Kubernetes objects, so the operator's memory is safe to lose.
* A cluster's reconcile acts only while it holds the cluster's Lease. See safety rule 44 (one operator per cluster).
* The safety of the data does not depend on that Lease, because actions have preconditions that reject an outdated plan.
"""
