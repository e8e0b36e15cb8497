"""Suspends the output of open streams while this member cannot tell whether their tokens have been revoked.

The suspension starts when the member has had no leader for too long. It ends after a read barrier, because the member
has then applied every revocation that it missed. See safety rule 36 (replicated permissions).

Details of safety rule 36 (replicated permissions):

* After 30 s without a leader, a member may have missed a revocation. It accepts no token, and its streams deliver
  nothing until a read barrier passes. Only `GET /v1/overview` still accepts a locally known, unexpired token, so the
  overview must never contain keys, values or token names.
"""

import asyncio
from collections.abc import Callable

from oarlock.runtime.node import Node
from oarlock.service.auth import can_check_tokens


class TokenRecheck:
    def __init__(self, node: Node, on_resume: Callable[[], None]) -> None:
        self._node, self._on_resume = node, on_resume
        self._is_suspended = False
        self._barrier: asyncio.Future[int] | None = None

    def is_pending(self) -> bool:
        """Returns True if streams must deliver nothing now. Call it periodically, because it also starts the check."""
        node = self._node
        if node.auth.state.on and not can_check_tokens(node):
            self._is_suspended = True
        elif self._is_suspended and self._barrier is None and node.leader:
            self._barrier = node.read()
            self._barrier.add_done_callback(self._finish)
        return self._is_suspended

    def _finish(self, barrier: asyncio.Future[int]) -> None:
        self._barrier = None
        if not barrier.cancelled() and barrier.exception() is None:
            self._is_suspended = False
            self._on_resume()
