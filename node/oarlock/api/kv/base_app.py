"""What the routes of the store have in common: how a command is proposed, when those of version 2 may be, and how the
leader's memory is asked."""

from __future__ import annotations

from oarlock.api.http.auth import RequestHeaders
from oarlock.api.http.base_app import PlainApp, once
from oarlock.api.http.deadlines import DeadlineExceeded
from oarlock.api.kv import responses
from oarlock.api.kv.preconditions import fenced
from oarlock.kv.lessor import Question, Renew, encode_question
from oarlock.machine import Result, Status
from oarlock.machine.command import MEMBER


class StoreApp(PlainApp):
    def coordinates(self) -> None:
        """Leases, transactions and locks are of version 2. Raises ApiError (503)."""
        responses.check_version(self.node)

    async def propose(
        self, payload: bytes, headers: RequestHeaders, *, grows: bool, said: bytes | None = None
    ) -> Result:
        """`said`: what makes a repeat the same request, if the payload has something drawn in it.

        If the command succeeds, every later error of the request has the outcome `unknown`. A handler that knows that
        the command changed nothing, or that has undone it, resets `headers.took_effect`."""
        if b"oarlock-fence" in headers:
            self.coordinates()
            payload = fenced(payload, headers)
        key, fingerprint = once(payload if said is None else fenced(said, headers), headers)
        proposed = self.node.propose(payload, key, fingerprint, grows=grows, by=headers.caller.number)
        result = await self.deadlines.wait(proposed)
        if result.status in (Status.OK, Status.CREATED):
            headers.took_effect = True
        return result

    async def renew(self, renew: Renew, headers: RequestHeaders) -> Result:
        """Sends a client's keepalive to the leader. One that times out may still renew the lease."""
        try:
            result = await self.ask(renew, headers.caller.number)
        except DeadlineExceeded:
            headers.took_effect = True
            raise
        headers.took_effect = result.status == Status.OK
        return result

    async def ask(self, question: Question, by: int = MEMBER) -> Result:
        """Of the leader's memory: how long a lease still lasts. `by`: the client's token."""
        return await self.deadlines.wait(self.node.ask(encode_question(question), by))

    def draw_lease(self) -> int:
        """16 hex digits, and no negative number for who reads it as 64 bits."""
        return self.node.host.rng.randrange(1 << 60, 1 << 63)
