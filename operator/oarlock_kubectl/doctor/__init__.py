"""Contains the checks, findings and remedies of `kubectl raft doctor`. This package is pure.

`examine` runs the checks on an `ObservedCluster`, in an order that puts the most serious findings first. Each check
yields a `Finding` with the problem, its evidence and the suggested commands. A RaftCluster condition is reported only
if no finding explains the same problem in more detail. A hibernated or copied cluster skips the checks of its members.
"""
