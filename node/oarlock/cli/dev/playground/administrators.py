"""Decides who may use the playground's controls if the cluster requires tokens.

A member verifies the token for each use of a control. Without a quorum no member can do that, although the controls are
then needed most, so the last verdict on the token applies. Only the hashes of tokens are kept.
"""

import asyncio
import contextlib
import hashlib

from oarlock.api.http.errors import ApiError, Headers
from oarlock.cli.dev.playground.forwarding import Forwarder
from oarlock.client.diagnostics import problem_of

MAX_VERDICTS = 256
RECHECK_SECONDS = 2.0  # A known administrator waits no longer than this for a cluster that has no quorum.
UNAUTHENTICATED, FORBIDDEN = 401, 403


class Administrators:
    def __init__(self, forwarder: Forwarder) -> None:
        self._forwarder = forwarder
        self._verdicts: dict[bytes, bool] = {}  # The most recent verdict is last.
        self._learning: asyncio.Task[None] | None = None

    def last_verdict(self, credentials: Headers) -> bool | None:
        """Returns whether the token was an administrator's when it was last verified, or None if that is unknown."""
        return self._verdicts.get(_digest(credentials)) if credentials else False

    def learn(self, credentials: Headers) -> None:
        """Verifies an unknown token in the background, so that its verdict is known before the quorum is lost."""

        async def verify() -> None:
            with contextlib.suppress(ApiError):
                await self._verify(credentials)

        if self.last_verdict(credentials) is None and (self._learning is None or self._learning.done()):
            self._learning = asyncio.create_task(verify())

    async def require(self, credentials: Headers) -> None:
        """Raises ApiError unless the token is an administrator's."""
        try:
            async with asyncio.timeout(RECHECK_SECONDS if self.last_verdict(credentials) else None):
                await self._verify(credentials)
        except TimeoutError:
            pass
        except ApiError:
            if not self.last_verdict(credentials):
                raise

    async def _verify(self, credentials: Headers) -> None:
        """Sends a request that only an administrator may make, and records the verdict. Raises ApiError if it fails."""
        response = await self._forwarder.call("GET", b"/v1/tokens", credentials)
        if response.is_success or response.status_code == FORBIDDEN:
            self._verdicts.pop(_digest(credentials), None)
            self._verdicts[_digest(credentials)] = response.is_success
            if len(self._verdicts) > MAX_VERDICTS:
                del self._verdicts[next(iter(self._verdicts))]
        elif response.status_code == UNAUTHENTICATED:  # Invalid tokens are not recorded, so they displace no verdict.
            self._verdicts.pop(_digest(credentials), None)
        if not response.is_success:
            problem = problem_of(response)
            reason = "this control requires an administrator's token, which a member must verify"
            raise ApiError(problem["code"], f"{reason}: {problem.get('detail')}", status=response.status_code)


def _digest(credentials: Headers) -> bytes:
    return hashlib.sha256(b"\n".join(value for _, value in credentials)).digest()
