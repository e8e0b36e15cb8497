"""Limits the memory that all requests and responses of a member use together (safety rule 53, fair sharing).

Each connection has an account. An account may grow while its weight, which is the memory of its caller plus that of its
connection, is at most a multiple of the free memory.

Invariants:
* As memory runs out, the heaviest caller is refused first, and within a caller, the heaviest connection.
* No caller can take the last free memory, so there is always some for a caller that holds little.
* Work that can wait stops growing earlier than work that would be refused. No wait for memory outlasts `wait_seconds`.
* A request that waits for its client holds no grant, but only the memory of its buffers. If such buffers keep a read
  from starting, their callers count as heavy, so the clients that do not read are disconnected.

Details of safety rule 53 (fair sharing):

* A request never waits for working memory while it holds some, so waiting cannot deadlock.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Hashable
from itertools import count
from typing import Final, Protocol
from weakref import WeakValueDictionary

from oarlock.runtime.errors import RequestError, overloaded
from oarlock.runtime.settings import DEFAULT_ADMISSION_SECONDS, DEFAULT_REQUEST_MEMORY_BYTES
from oarlock.runtime.sharing.fair_queue import Flow
from oarlock.runtime.sharing.scheduler import REQUESTS

MIN_BUDGET_BYTES: Final = 32 << 20

# These are the multiples, in the order in which a growing caller reaches them.
WAITING: Final = 1  # Large reads wait.
OPTIONAL: Final = 2  # Memory that only saves time is refused.
FIRST: Final = 4  # Even the first large read of a connection waits.
SCARCE: Final = 8  # Senders wait, and clients that do not read are disconnected.
NEEDED: Final = 32  # Requests are refused. A lone caller then has at least 94% of the budget.

REQUEST_COPIES: Final = 3  # A request is in memory as it was received, in parsed form, and as a command.
LIGHT_BYTES: Final = 64 << 10  # A connection with less than this has only a quarter of its caller's weight.
# A request does not wait while its caller and the member have fewer grants than this, because waiting requests may
# hold all the memory.
MIN_GRANTS: Final = 2
MIN_FORCED_GRANTS: Final = 8
SPARE_BYTES: Final = 2 << 20  # A forced read leaves this much for the responses that cannot wait, such as one value.
EVICTION_SECONDS: Final = 0.9  # the time limit for a heavy caller that does not read its responses
POLL_SECONDS: Final = 0.005


def budget_for(memory_limit_bytes: int | None) -> int:
    """Returns the default budget. The rest of the limit is for the process, its log and the page cache."""
    return (
        DEFAULT_REQUEST_MEMORY_BYTES if memory_limit_bytes is None else max(MIN_BUDGET_BYTES, memory_limit_bytes // 3)
    )


class CallerMemory:
    __slots__ = ("__weakref__", "grants", "name", "turn_bytes", "upload_bytes", "upload_progress_at", "used_bytes")

    def __init__(self, name: str) -> None:
        self.name, self.used_bytes, self.grants = name, 0, 0
        self.turn_bytes, self.upload_bytes, self.upload_progress_at = 0, 0, 0.0  # See `uploads.py`.


class Claim(Protocol):
    """A request for memory that can wait. `take` completes `ready` if it returns True."""

    ready: asyncio.Future[None]

    def take(self, outage: RequestError | None) -> bool: ...


class MemoryBudget:
    def __init__(self, limit_bytes: int, wait_seconds: float = DEFAULT_ADMISSION_SECONDS) -> None:
        self.limit_bytes, self.wait_seconds = limit_bytes, wait_seconds
        self.wanted_bytes = 0  # the most memory that a waiting read lacks for its page
        self.delays_events = False  # True while a watch waits for memory although its own caller is not heavy
        self.used_bytes = self.forced_grants = self.turn_bytes = self.waiting_upload_bytes = 0
        self.upload_accounts: WeakValueDictionary[tuple[int, str], Account] = WeakValueDictionary()
        self.callers: WeakValueDictionary[str, CallerMemory] = WeakValueDictionary()
        self.waiting: dict[Hashable, OrderedDict[Claim, None]] = {}  # An account has one line for each kind of claim.
        self.outage: Callable[[], RequestError | None] = lambda: None  # It tells why waiting has become pointless.
        self._numbers = count()

    def account(self, name: str) -> Account:
        """Returns the account for a new connection. `name` is its certificate's name, or else its IP address."""
        return Account(self, name, next(self._numbers))

    def has_plenty(self, size_bytes: int) -> bool:
        """Returns True if three quarters of the budget would remain free. No weight then exceeds the free memory."""
        return 4 * (self.used_bytes + size_bytes) <= self.limit_bytes

    def enqueue(self, line: Hashable, claim: Claim) -> None:
        if not self.waiting:
            asyncio.get_running_loop().call_later(POLL_SECONDS, self._serve_waiting)
        self.waiting.setdefault(line, OrderedDict())[claim] = None

    def withdraw(self, line: Hashable, claim: Claim) -> None:
        if line in self.waiting:
            self.waiting[line].pop(claim, None)

    def _serve_waiting(self) -> None:
        """Offers memory to each waiting connection in turn. A connection that received some moves to the end."""
        lines, outage = deque(self.waiting), self.outage()
        self.wanted_bytes = 0
        while lines:
            line = lines.popleft()
            claims = self.waiting[line]
            if not claims:
                del self.waiting[line]
            elif (claim := next(iter(claims))).ready.done() or claim.take(outage):
                del claims[claim]
                del self.waiting[line]
                if claims:
                    self.waiting[line] = claims
                    lines.append(line)
        if self.waiting:
            asyncio.get_running_loop().call_later(POLL_SECONDS, self._serve_waiting)


class Account:
    """The memory and the flow of one connection. Both belong to the caller of its latest request."""

    __slots__ = (
        *("__weakref__", "_number", "budget", "caller", "connection_name"),
        *("flow", "token_name", "upload_bytes", "used_bytes"),
    )

    flow: Flow

    def __init__(self, budget: MemoryBudget, name: str, number: int) -> None:
        self.budget, self.connection_name, self._number = budget, name, number
        self.used_bytes = self.upload_bytes = 0
        self.caller = CallerMemory(name)
        self.identify("")

    def identify(self, token_name: str) -> None:
        """Assigns the connection to a token. Without a token, the caller has the connection's name."""
        self.token_name, name = token_name, token_name or self.connection_name
        self.caller.used_bytes -= self.used_bytes
        self.caller = self.budget.callers.setdefault(name, CallerMemory(name))
        self.caller.used_bytes += self.used_bytes
        self.flow = (REQUESTS, name, self._number)

    def for_uploads(self, token_name: str) -> Account:
        """Returns the account for a token's uploads on this connection, which other tokens' requests do not move."""
        accounts, key = self.budget.upload_accounts, (self._number, token_name)
        if (uploads := accounts.get(key)) is None:
            uploads = accounts[key] = Account(self.budget, self.connection_name, self._number)
        for account in (self, uploads) if self.connection_name else (uploads,):  # An unnamed account is shared.
            if account.token_name != token_name:
                account.identify(token_name)
        return uploads

    @property
    def anonymous_flow(self) -> Flow:
        """The flow of a request without a token. Behind a proxy, the previous token may be a different client's."""
        return (REQUESTS, self.connection_name, self._number)

    def reserve(self, size_bytes: int, multiple: int = NEEDED) -> bool:
        """Adds to the account's memory. Returns False, and adds nothing, if the account may not grow that much."""
        budget, caller, held = self.budget, self.caller, self.used_bytes + size_bytes
        used_bytes = budget.used_bytes + size_bytes
        if 4 * used_bytes > budget.limit_bytes:  # This is `not has_plenty`, without a call for each request.
            weight = caller.used_bytes // 4 if held <= LIGHT_BYTES else held + caller.used_bytes + size_bytes
            free_bytes = budget.limit_bytes - used_bytes
            if multiple < SCARCE:  # Many equal callers must not fill the budget with work that could wait.
                free_bytes -= budget.limit_bytes // 8
            elif caller.used_bytes + size_bytes <= LIGHT_BYTES:  # `add` may have exceeded the budget.
                free_bytes += budget.limit_bytes // 8
            if weight > multiple * free_bytes:
                return False
        self.used_bytes = held
        caller.used_bytes += size_bytes
        budget.used_bytes = used_bytes
        return True

    def add(self, size_bytes: int) -> None:
        """Counts memory that is already in use, or releases memory if `size_bytes` is negative."""
        self.used_bytes += size_bytes
        self.caller.used_bytes += size_bytes
        self.budget.used_bytes += size_bytes

    def allows(self, size_bytes: int, multiple: int = NEEDED) -> bool:
        """Returns whether `reserve` would succeed."""
        if self.budget.has_plenty(size_bytes):
            return True
        if is_allowed := self.reserve(size_bytes, multiple):
            self.add(-size_bytes)
        return is_allowed

    @property
    def input_flow(self) -> Flow:
        """Input includes keepalives and cancellations, so it does not wait behind the connection's calls."""
        return (REQUESTS, self.caller.name, ~self._number)

    @property
    def is_heavy(self) -> bool:
        """True if the caller holds so much of the budget that its requests are about to be refused.

        That includes a request of the size that a waiting read lacks. Many equal callers could otherwise fill the
        budget without any of them being heavy.
        """
        return not self.allows(self.budget.wanted_bytes, SCARCE)

    @property
    def lacks_memory(self) -> bool:
        """True if the caller is heavy, or if nothing is left for anybody."""
        return self.is_heavy or self.budget.used_bytes >= self.budget.limit_bytes

    @property
    def must_release(self) -> bool:
        """True if unread output is discarded early.

        While other callers' events wait, that applies to every client that does not read. Freeing only enough memory to
        get below the limit would take minutes for thousands of such clients.
        """
        return self.budget.delays_events or self.lacks_memory


class Grant:
    """Memory that a request can wait for. It must always be released.

    `ready` completes when the wait ends. If `is_granted` is still False then, the request must be rejected.

    `size_bytes` is an estimate. A read also states `page_bytes`, which may stay in a buffer after the release. A read
    that `continues` has already had a grant, and goes before new reads, because its failure would waste its work.
    """

    __slots__ = (
        *("_caller", "_continues", "_deadline", "_is_forced", "_line", "_loop", "_page_bytes"),
        *("account", "ready", "reserved_bytes", "size_bytes"),
    )

    def __init__(self, account: Account, size_bytes: int, page_bytes: int = 0, *, continues: bool = False) -> None:
        budget, self._loop = account.budget, asyncio.get_running_loop()
        self.account, self.size_bytes, self.reserved_bytes = account, size_bytes, 0
        self._page_bytes = min(page_bytes, budget.limit_bytes // 4)  # Even the smallest budget must serve any value.
        self._continues, self._is_forced = continues, False
        self._caller: CallerMemory | None = None
        self._deadline = self._loop.time() + budget.wait_seconds
        self._line = (account, continues)
        self.ready: asyncio.Future[None] = self._loop.create_future()
        if self._line in budget.waiting or not self.take():
            budget.enqueue(self._line, self)

    @property
    def is_granted(self) -> bool:
        return self._caller is not None

    def take(self, outage: RequestError | None = None) -> bool:
        """A grant keeps waiting in an outage, because a read that has started needs no leader."""
        account = self.account
        if self._continues:
            is_possible = self._has_room(self._page_bytes, NEEDED)
            size_bytes = self._page_bytes
        elif account.allows(self.size_bytes, FIRST if account.used_bytes <= LIGHT_BYTES else WAITING):
            is_possible, size_bytes = True, self.size_bytes
        else:
            is_possible = self._is_forced = self._may_force()
            # An estimate beyond the free memory would make the member refuse everybody.
            free_bytes = max(0, account.budget.limit_bytes - account.budget.used_bytes)
            size_bytes = max(self._page_bytes, min(self.size_bytes, free_bytes // 4))
        if is_possible:
            account.add(size_bytes)
            account.budget.forced_grants += self._is_forced
            self._caller, self.reserved_bytes = account.caller, size_bytes
            self._caller.grants += not self._continues
        elif self._loop.time() < self._deadline:
            return False
        self.ready.set_result(None)
        return True

    def _may_force(self) -> bool:
        if self.account.caller.grants >= MIN_GRANTS or self.account.budget.forced_grants >= MIN_FORCED_GRANTS:
            return False
        return not self._page_bytes or self._has_room(self._page_bytes + SPARE_BYTES, SCARCE)

    def _has_room(self, size_bytes: int, multiple: int) -> bool:
        if not (has_room := self.account.allows(size_bytes, multiple)):
            self.account.budget.wanted_bytes = max(self.account.budget.wanted_bytes, size_bytes)
        return has_room

    def release(self) -> None:
        self.ready.cancel()
        if self._caller is not None:
            self._caller.grants -= not self._continues
            self.account.budget.forced_grants -= self._is_forced
            self.account.add(-self.reserved_bytes)
            self._caller, self.reserved_bytes = None, 0


def out_of_memory() -> RequestError:
    return overloaded(
        "this caller's requests use too much of the member's memory (--request-memory-mib); send fewer at a time, or"
        " use another member"
    )


def unlimited_account() -> Account:
    """Returns an account for requests that do not come from a connection to the client port."""
    return MemoryBudget(1 << 62).account("")
