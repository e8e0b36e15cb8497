"""Runs `oarlock archive run` in a Deployment for a RaftCluster that has `spec.archive`, and reports on it.

The package has no reconcile loop. The cluster's reconciler calls `ArchiverObserver`, which returns a report and any
update from `build_deployment`. That reconciler then performs the writes. The archiver itself is in `oarlock.archive`.

Invariants:
* A failure of the archiver is only reported, so it never blocks the repair of a cluster.
* `status.archive` is written before the Deployment is created, and is removed only after the Deployment is gone. A
  cluster without an archive therefore needs no requests.
* The Pod of a copied Deployment does not run the archiver. See safety rule 38 (copy isolation).
"""
