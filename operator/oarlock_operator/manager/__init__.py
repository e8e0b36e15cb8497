"""Runs the operator process: its leader election, its watches, its reconcile loops and its probes.

`operate` creates the clients and the `Loops`, waits until this replica is elected, and starts the watches. Each
RaftCluster has its own loop, and separate loops handle backups and unserved RaftUsers. The loops share one event loop.
The health server has its own thread, so that it can report a blocked event loop.

Invariants:
* kopf only reports changes, and its handlers wake a loop instead of reconciling. Only one module imports kopf.
* A change that arrives during a reconcile causes another reconcile, and an error never ends a loop.
* A standby starts no watches, and a leader that loses its Lease exits. See safety rule 44 (one operator per cluster).
"""
