"""What the leases and locks of both clients have in common: finding the claim of the current `with` block."""

from __future__ import annotations

from collections.abc import Callable

from oarlock.client.calls import Fence, Place
from oarlock.client.claims import Claim, log
from oarlock.errors import Lost


class Block:
    """One object may be entered again, and by several threads or tasks. Each of them sees its own claim."""

    def __init__(self, new_claim: Callable[[], Claim], current_owner: Callable[[], object]) -> None:
        self._new_claim, self._current_owner = new_claim, current_owner
        self._open: list[tuple[object, Claim]] = []
        self._latest: Claim | None = None

    @property
    def id(self) -> str:
        """The lease ID. It is empty before the first block."""
        claim = self._claim()
        return claim.lease if claim else ""

    @property
    def lost(self) -> bool:
        """True if the lease has expired or been revoked, or may have. Also true in a forked child."""
        claim = self._claim()
        return claim is None or claim.lost or claim.ending

    def _claim(self) -> Claim | None:
        owner, blocks = self._current_owner(), self._open[::-1]
        own = [claim for one, claim in blocks if one == owner]
        return next(iter(own or [claim for _, claim in blocks]), self._latest)

    def _opened(self, claim: Claim) -> None:
        self._latest = claim
        self._open.append((self._current_owner(), claim))

    def _forget(self, claim: Claim) -> None:
        for block in self._open[:]:
            if block[1] is claim:
                self._open.remove(block)

    def _closing(self, *, failed: bool) -> Claim | None:
        """Returns the claim that this process has to release, if there is one."""
        claim = self._claim()
        if claim is not None and claim.inherited:
            self._forget(claim)
            if not failed:
                log.warning("A forked child left the block of a lock or lease that only its parent process holds")
            return None
        return claim

    def _own_claim(self) -> Claim | None:
        """Raises Lost in a forked child."""
        claim = self._claim()
        if claim is not None and claim.inherited:
            raise Lost("this lock or lease belongs to the parent process; acquire another one after the fork")
        return claim


class LockBlock(Block):
    name: str

    @property
    def token(self) -> int:
        """The fencing token, which grows with each holder. It is 0 before the first block."""
        claim = self._claim()
        return claim.token if claim else 0

    @property
    def _place(self) -> Place:
        claim = self._own_claim()
        return Place(self.name, claim.token, claim.lease) if claim else Place(self.name, 0, "")


def lease_id(lease: Block | str | None) -> str:
    """Returns the ID of the lease that a put is attached to, or "" for none."""
    if lease is None or isinstance(lease, str):
        return lease or ""
    if isinstance(lease, Block):
        lease._own_claim()
    if not lease.id:
        raise ValueError("this lease has not been granted yet; use it within its `with` block")
    return lease.id


def fence_of(fence: Fence | None) -> Fence | None:
    return fence._place if isinstance(fence, LockBlock) else fence
