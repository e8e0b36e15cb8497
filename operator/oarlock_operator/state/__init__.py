"""Defines the observed state of one RaftCluster as immutable values.

`ObservedState`, which the code calls `world`, holds the Kubernetes objects, the members' responses, the current time
and the operator's settings. `controller` fills it in, so the diagnosis and the planner need no I/O and no clock. The
package also has the pure logic that the operator shares with `kubectl raft`, such as `prove_disk_loss` and `Timing`.
"""
