"""Supports the client requests that depend on the leader's memory or on a long read.

`LeaderRequests` serves requests such as lease keepalives from the leader's memory, after a quorum has confirmed the
leadership. `Pins` keeps a revision readable across event loop iterations, and `ColdReads` loads the pages of a slow
read in a thread. See safety rule 25 (short read transactions).
"""
