"""Supports the client requests that depend on a member's phase, on the leader's memory or on a long read.

The lifecycle table maps each `Phase` and `Kind` of request to an `Action`, which `ClientGate` enforces for every
protocol. See safety rule 43 (client lifecycle). `ClientDrain` tracks a request to move the clients to other members.
`LeaderRequests` serves requests such as lease keepalives from the leader's memory, after a quorum has confirmed the
leadership. `Pins` keeps a revision readable across event loop iterations, and `ColdReads` loads the pages of a slow
read in a thread. See safety rule 25 (short read transactions).
"""
