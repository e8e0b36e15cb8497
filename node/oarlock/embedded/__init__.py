"""Runs a cluster member with a custom state machine inside your own program.

`Member` runs a member on the event loop of an ASGI application, and `problem` converts the member's errors to HTTP
responses. A synchronous program calls `Member.in_thread`, which returns a `ThreadedMember` with its own thread and
port. Both classes delegate to `NodeRunner`, which starts the node and joins or bootstraps the cluster, and to `Calls`,
which passes commands and queries to `oarlock.service` without HTTP. A `Backend` holds these two objects, so that a test
can replace them.

Invariants:
* The member does not change the program's signal handlers, garbage collector or logging settings.
* A `Member` may be used only on the event loop that started it. Any thread may call a `ThreadedMember`.
* After an attempt with an unknown outcome, a command is repeated only with the same idempotency key. See safety rule 8
  (write outcomes).
* A view from `read` closes automatically after a short time. See safety rule 25 (short read transactions).
"""

from oarlock.embedded.cluster_admin import Peer
from oarlock.embedded.events import Event
from oarlock.embedded.member import Member, problem
from oarlock.embedded.threaded import ThreadedMember

__all__ = ["Event", "Member", "Peer", "ThreadedMember", "problem"]
