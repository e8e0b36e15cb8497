"""Defines the per-request context that the service receives in addition to an operation's arguments."""

from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service.auth import ANONYMOUS, Caller
from oarlock.service.types import Fence


class RequestContext:
    """The context of one request.

    The protocol handler sets the caller, the usage record and, for a write, the idempotency key and the fencing
    condition. The service sets `took_effect` once the request may have changed something. The protocol handler must
    then report every later error with the outcome `unknown` (safety rule 8, write outcomes).
    """

    __slots__ = ("caller", "fence", "idempotency_key", "took_effect", "usage")

    def __init__(self, caller: Caller = ANONYMOUS, idempotency_key: str = "", fence: Fence | None = None) -> None:
        self.caller = caller
        self.idempotency_key = idempotency_key
        self.fence = fence
        self.took_effect = False
        self.usage = RequestUsage()
