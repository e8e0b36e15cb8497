"""Implements the administrative operations: bootstrap, membership changes, reset, restore and quorum recovery.

The admin API reaches most of these functions through methods of `Node`. `change_configuration` and `transfer` go
through the running Raft core. `reset`, `freeze` and `recover_cluster` must also work without a quorum, so they act on
this member alone. `oarlock.quorum_recovery` decides which members to freeze, and which member starts the new cluster.

Invariants:
* An operation that replaces the member's data does so inside `Lifecycle.restarting`.
* A reset moves the member's data into a quarantine instead of deleting it, and a restore modifies only an Idle member.
* A restore or a quorum recovery takes effect in one atomic write of the identity file. See safety rule 37 (quorum
  recovery).
"""
