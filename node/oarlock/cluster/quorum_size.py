"""Counts voters for the code that judges a cluster from outside Raft: the overview, the commands and the operator.

The Raft core imports nothing else, and the operator may not import it, so the core has its own `raft/quorum.py`.
"""


def quorum(voters: int) -> int:
    """Returns the size of a majority (Raft paper, section 5.2)."""
    return voters // 2 + 1


def spare_voters(voters: int, *, available: int) -> int:
    """Returns how many of the available voters can fail without losing the quorum. It is negative if that is lost."""
    return available - quorum(voters)
