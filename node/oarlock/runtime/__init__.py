"""Runs one member on an event loop, and connects Raft to the disk, the network, the clock and the state machine.

Start reading at `Node`, through which the layers above access the member. Its `Lifecycle` owns the member's stage and
the peer transport, and creates a `Driver` after crash recovery. In each iteration, the driver takes the work of its
`Replica`, sends the messages, passes new entries to the log, and passes committed entries to the state file.
`LocalData` assembles the parts that own those files. Once a second, `Housekeeping` checks the disk space and starts the
maintenance that is due.

Invariants:
* The member's state changes only on the event loop. Blocking work runs in threads or child processes, and long work on
  the loop runs in short steps. See safety rules 11 (heartbeats before data) and 24 (non-blocking apply).
* Every `RequestError` states whether the request may have taken effect. See safety rule 8 (write outcomes).
* A failed write or sync of the log is fatal, but a full disk is not. See safety rule 5 (disk failures and full disks).
* The package imports neither `oarlock.kv` nor `oarlock.typed`. It receives a `StateMachine`, and takes its clocks and
  randomness from `Host`, so that a simulation can replace them.
"""
