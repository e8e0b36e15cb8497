"""Runs a cluster member inside your own ASGI application.

`Member` is the member, and `problem` converts the errors of its methods to HTTP responses of the application.
"""

from oarlock.embedded.error_handler import problem
from oarlock.embedded.events import Event
from oarlock.embedded.member import Member, Peer

__all__ = ["Event", "Member", "Peer", "problem"]
