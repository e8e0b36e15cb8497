"""Stores leases and lock queues, and decides on the leader when a lease expires.

The replicated state determines which leases exist and which keys they hold, and commands change it through
`LeaseTable`. The deadlines exist only in the leader's `Lessor`, so a keepalive normally needs no log entry.
`LeaseBacklog` determines whether a keepalive must wait for a command that is committed but not yet applied.

Invariants, from safety rule 29 (lease timing):
* A lease ends only through a command in the log. The leader proposes that command when the deadline has passed.
* A lease never expires early. Any uncertainty, such as a leader change or a paused process, extends the lease.
"""
