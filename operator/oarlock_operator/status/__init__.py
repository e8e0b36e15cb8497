"""Computes the status and the conditions of RaftClusters and RaftUsers. This package does no I/O.

`build_status` derives a cluster's status from the observed state, the diagnosis and the planner's decision. `assess`
decides whether the spec is in effect, which determines the conditions Reconciling and Stalled for tools such as Helm
and Flux. `ProgressTracker` remembers earlier reconciles in order to detect a cluster that makes no progress.

Invariants:
* An idle planner does not prove that the spec is in effect, and Stalled never carries over to a new generation. See
  safety rule 45 (truthful status).
* The status manifest omits `INTENT_FIELDS`, such as `status.operation`, which have their own field managers.
"""
