"""Runs a cluster member inside your own program.

`Member` runs a member inside an ASGI application, and `problem` converts the member's errors to HTTP responses. A
synchronous program calls `Member.in_thread`, which returns a `ThreadedMember`.
"""

from oarlock.embedded.cluster_admin import Peer
from oarlock.embedded.events import Event
from oarlock.embedded.member import Member, problem
from oarlock.embedded.threaded import ThreadedMember

__all__ = ["Event", "Member", "Peer", "ThreadedMember", "problem"]
