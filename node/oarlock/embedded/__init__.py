"""A member in a program of one's own: `Member`, and what its calls raise as answers of that program."""

from oarlock.embedded.error_handler import problem
from oarlock.embedded.events import Event
from oarlock.embedded.member import Member, Peer

__all__ = ["Event", "Member", "Peer", "problem"]
