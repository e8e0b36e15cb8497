"""What this member knows of access rights, before it serves a client (docs/rules.md, 36).

Rule of this module: a member serves nobody before it has applied the entry that turned access rights on or off last, as
far as it has ever heard. So neither a restart nor a newcomer is open while the log is read.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from oarlock.machine.auth import AuthState
from oarlock.runtime.errors import RequestError
from oarlock.runtime.node_state import Shared

OPEN: Final = AuthState()
UNKNOWN: Final = AuthState(on=True)
ALONE_SECONDS: Final = 30.0  # a member without a leader for so long may not know that a token has been revoked


def look(node: Shared) -> None:
    """Sets `node.access`. To be called whenever it may be another."""
    if node.joining:
        node.access = UNKNOWN
        return
    driver = node.driver
    if driver is None or driver.halted:
        node.access = UNKNOWN if node.access_at else OPEN
        return
    environment = driver.environment
    node.access_at = max(node.access_at, environment.access.switched_at)
    node.access = environment.access if environment.applied.index >= node.access_at else UNKNOWN


def hear(node: Shared, access_at: int) -> None:
    """Another member says what it knows."""
    if access_at > node.access_at:
        node.access_at = access_at
        look(node)


@contextmanager
def joining(node: Shared) -> Iterator[None]:
    """While this member joins a cluster, it serves nobody: it may belong to it before it knows of its access rights."""
    node.joining += 1
    look(node)
    try:
        yield
    finally:
        node.joining -= 1
        look(node)


async def note(node: Shared) -> None:
    """For the next start. Raises RequestError where the disk refuses."""
    if node.access_at > node.directory.identity.access_at:
        await node.amend_identity(access_at=node.access_at)


def settled(node: Shared) -> AuthState:
    """Raises RequestError as long as this member cannot tell who may do what."""
    if node.access is UNKNOWN:
        look(node)
    if node.access is UNKNOWN:
        why = "this member does not know yet who may do what: use another one, or try again shortly"
        raise RequestError("not_ready", why, retry_after_seconds=1.0)
    return node.access
