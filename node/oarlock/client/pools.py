"""The HTTP connection pools of a client: one for each process and event loop.

A forked child shares its parent's sockets, so it must not read, write or close them. It must not let the garbage
collector close them either: an event loop would unregister them from the parent's poller, and a daemon may have reused
their descriptor numbers. The child therefore keeps inherited objects forever, and opens its own connections.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Hashable
from typing import Any, Generic, TypeVar

import httpx

from oarlock.client.credentials import clean_token
from oarlock.tls import trusted
from oarlock.version import __version__

H = TypeVar("H")

USER_AGENT = f"oarlock-client/{__version__}"

inherited: list[object] = []
"""Objects of a parent process that hold its sockets."""


def transport_options(ca_file: str | None) -> dict[str, Any]:
    return {"verify": trusted(ca_file), "limits": httpx.Limits(max_connections=None)}


def headers_of(token: str | None) -> dict[str, str]:
    """Returns the headers of every request. Raises ValueError for an unusable token."""
    given = clean_token(os.environ.get("OARLOCK_CLIENT_TOKEN", "") if token is None else token)
    headers = {"user-agent": USER_AGENT, "accept-encoding": "identity"}  # a compressing proxy would delay watch events
    return headers | ({"authorization": f"Bearer {given}"} if given else {})


class Pools(Generic[H]):
    """It uses no lock, because a lock that another thread holds at the time of a fork is never released."""

    def __init__(self, create: Callable[[], H]) -> None:
        self.create = create
        self.closed = False
        self._by_process: dict[int, dict[Hashable, H]] = {}

    def own(self) -> dict[Hashable, H]:
        """Returns the pools of this process. The PID is compared because forks in C code run no Python hooks."""
        pid = os.getpid()
        if pid not in self._by_process:
            for other in [*self._by_process]:
                if other != pid:
                    inherited.append(self._by_process.pop(other, None))
        return self._by_process.setdefault(pid, {})

    def get(self, loop: Hashable = None) -> H:
        pools = self.own()
        pool = pools.get(loop)
        return pools.setdefault(loop, self.create()) if pool is None else pool

    def check_open(self) -> None:
        if self.closed:
            raise RuntimeError("the client has been closed; create a new one")
