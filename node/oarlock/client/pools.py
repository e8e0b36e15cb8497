"""Pools the idle connections of a client, separately for each process and event loop.

Each attempt of a request borrows an httpx transport of its own, and closes it if the attempt does not complete. Sharing
one transport would be slow, because the overhead of its pool grows quadratically with the number of connections. It
would also be unsafe, because that pool leaks connections on cancellation, and can deadlock during garbage collection.
An httpx client around the transport would add a fifth to the cost of a call, for cookies, redirects and logging.

A forked child shares its parent's sockets, so it must not read, write or close them. It must not let the garbage
collector close them either, for two reasons. First, closing them would remove them from the event loop's poller (such
as epoll), which the parent is still using. Second, a child that became a daemon may have closed the descriptors and
reused their numbers for other files. The child therefore keeps inherited objects forever, and opens its own
connections.
"""

import contextlib
import os
import time
from collections import deque
from collections.abc import Callable, Hashable

IDLE_SECONDS = 5.0  # httpx does not reuse a connection that has been idle for longer

inherited: list[object] = []
"""In a forked child, this list keeps the parent's connections from being garbage collected, which would close them."""


class ClientClosed(RuntimeError):
    """A call was made or continued after its client was closed."""


class Pools[H]:
    """Keeps idle transports for reuse.

    This class deliberately uses no mutex. If the process forked while another thread held the mutex, the mutex would
    stay locked forever in the child.
    """

    def __init__(self, create: Callable[[], H]) -> None:
        self.create = create
        self.closed = False
        self._by_process: dict[int, dict[Hashable, deque[tuple[float, H]]]] = {}

    def for_this_process(self) -> dict[Hashable, deque[tuple[float, H]]]:
        """Returns the connection pools of this process. A forked child does not get the pools of its parent.

        A fork is detected by comparing PIDs. Python's fork hooks would miss a fork that is made by C code.
        """
        pid = os.getpid()
        if pid not in self._by_process:
            for other in [*self._by_process]:
                if other != pid:
                    inherited.append(self._by_process.pop(other, None))
        return self._by_process.setdefault(pid, {})

    def borrow(self, loop: Hashable = None) -> H:
        try:
            return self.for_this_process()[loop].pop()[1]
        except LookupError:
            return self.create()

    def give_back(self, transport: H, loop: Hashable = None) -> list[H]:
        """Puts a transport back into the pool, and returns the transports that the caller has to close."""
        self.for_this_process().setdefault(loop, deque()).append((time.monotonic(), transport))
        return self.take_expired(loop)

    def take_expired(self, loop: Hashable = None) -> list[H]:
        """Removes the transports that have been idle for too long from the pool, and returns them for closing.

        If the pool is closed, all of its transports are removed and returned.
        """
        idle, expired = self.for_this_process().get(loop, deque()), []
        with contextlib.suppress(IndexError):  # another thread may empty the pool
            while self.closed or idle[0][0] < time.monotonic() - IDLE_SECONDS:
                expired.append(idle.popleft()[1])
        return expired

    def check_open(self) -> None:
        if self.closed:
            raise ClientClosed("the client has been closed; create a new one")
