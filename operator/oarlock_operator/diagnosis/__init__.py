"""Interprets the observed state of a cluster: which members are healthy, which disks are lost, and so on.

`diagnose` turns an `ObservedState` into a `Diagnosis`. The planner and the status use the same diagnosis, so they agree
on terms such as confirmed, participating and lost. Other functions derive the progress of procedures such as a
hibernation, a TLS migration or a storage class change. This package is pure.

Invariants:
* A member counts as the leader only if it has completed a barrier (a linearizable read) in this reconcile. A leader
  for which only a follower has completed it is an unreachable leader.
* A member is never considered lost merely because it is unreachable.
* A copy of a cluster is treated as a different cluster, and never has a leader. See safety rule 38 (copy isolation).
"""
