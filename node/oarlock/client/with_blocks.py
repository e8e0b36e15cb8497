"""Provides the base classes for the leases and locks of `Client` and `AsyncClient`.

One lease or lock object can be used in several `with` blocks, and each block acquires the lease or lock separately.
Such an acquisition is called a claim (`LeaseLifecycle`). The base classes work out which claim belongs to the `with`
block that is running.
"""

from collections.abc import Callable
from contextvars import ContextVar

from oarlock.client.calls import FenceSource, LockEntry
from oarlock.client.lease_lifecycle import LeaseLifecycle
from oarlock.errors import Lost

_entered: ContextVar[tuple[tuple[LeaseBlock, LeaseLifecycle], ...]] = ContextVar("oarlock_blocks", default=())
"""The `with` blocks that enclose the running code. A task inherits them if it is created within a block."""


class LeaseBlock:
    """A context manager that holds a lease. It can be entered repeatedly, even by several threads or tasks.

    Each `with` block acquires its own lease.
    """

    def __init__(self, new_claim: Callable[[], LeaseLifecycle]) -> None:
        self._new_claim = new_claim
        self._open: dict[LeaseLifecycle, None] = {}
        self._latest: LeaseLifecycle | None = None

    @property
    def id(self) -> str:
        """The lease ID, which has 16 hexadecimal digits. It is empty until the block is first entered."""
        claim = self._claim()
        return claim.lease if claim else ""

    @property
    def lost(self) -> bool:
        """True if the lease has expired or been revoked, or could not be renewed in time.

        When this property becomes true, stop any work that depends on the lease. The property stays true for the rest
        of the block. It is also true before the block is first entered, and in a forked child.
        """
        claim = self._claim()
        return claim is None or claim.lost

    def _claim(self, *, open_only: bool = False) -> LeaseLifecycle | None:
        """Returns the claim (the acquired lease or lock) of the `with` block that encloses the calling code.

        Some code, such as a worker thread, has no enclosing block. Such code gets the claim of the oldest open block,
        because the code may be working on behalf of that block. If that block has lost the lock, the code's fenced
        writes must be rejected. With the fencing token of a newer block, those writes could succeed.
        """
        claims = [claim for block, claim in _entered.get() if block is self and (claim in self._open or not open_only)]
        return claims[-1] if claims else next(iter(self._open.copy()), self._latest)

    def _opened(self, claim: LeaseLifecycle) -> None:
        self._latest, self._open[claim] = claim, None
        _entered.set((*(entry for entry in _entered.get() if not entry[1].ending), (self, claim)))

    def _forget(self, claim: LeaseLifecycle) -> None:
        self._open.pop(claim, None)
        _entered.set(tuple(entry for entry in _entered.get() if entry[1] is not claim))

    def _closing(self, *, failed: bool) -> LeaseLifecycle | None:
        """Returns the lease or lock to release at the end of a `with` block.

        A forked child must not release what its parent holds. It gets Lost, or None if the block has already failed.
        """
        claim = self._claim(open_only=True)
        if claim is not None and claim.inherited:
            self._forget(claim)
            if not failed:
                raise Lost("only the parent process holds this lock or lease, so the child's work was not protected")
            return None
        return claim

    def _own_claim(self) -> LeaseLifecycle | None:
        """Returns the acquisition (claim) that belongs to the enclosing `with` block.

        Raises Lost in a forked child if the lease or lock was acquired by the parent process.
        """
        claim = self._claim()
        if claim is not None and claim.inherited:
            raise Lost("this lock or lease belongs to the parent process; acquire another one after the fork")
        return claim


class LockBlock(LeaseBlock):
    name: str
    """The name of the lock or the election."""

    @property
    def token(self) -> int:
        """The fencing token, which is larger for each new holder. It is 0 until the block is first entered."""
        claim = self._claim()
        return claim.token if claim else 0

    @property
    def _lock_entry(self) -> LockEntry:
        claim = self._own_claim()
        return LockEntry(self.name, claim.token, claim.lease, claim.cluster) if claim else LockEntry(self.name, 0, "")


def lease_id(lease: LeaseBlock | str | None) -> str:
    """Returns the ID of the lease that a put is attached to, or "" for none."""
    if lease is None or isinstance(lease, str):
        return lease or ""
    if isinstance(lease, LeaseBlock):
        lease._own_claim()
    if not lease.id:
        raise ValueError("this lease has not been granted yet; use it within its `with` block")
    return lease.id


def fence_of(fence: FenceSource | None) -> FenceSource | None:
    return fence._lock_entry if isinstance(fence, LockBlock) else fence
