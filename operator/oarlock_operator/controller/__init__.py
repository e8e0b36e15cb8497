"""Reconciles a RaftCluster, and performs the reads and writes that the pure packages leave to their caller.

Start with `Reconciler.reconcile`. It gets the cluster's state and diagnosis from an `Observer`, and calls
`plan_children` and `plan`. It then writes the child objects, performs at most one action, and writes the
status. `AuthReconciler` handles the cluster's tokens and RaftUsers. `UnservedUsersReconciler` has its own loop for
RaftUsers that no available cluster serves.

Invariants:
* The reconciler acts only while it holds the cluster's Lease, and only on objects that it has just read from the API
  server. See safety rule 44 (one operator per cluster).
* An action has a precondition, such as a UID or the configuration's ID, so an outdated plan does no harm.
* Actions assume that the child objects match the spec. A reconcile that writes a required child skips its action.
* A blocked action does not block the revocation of tokens.
"""
