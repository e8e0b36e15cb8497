"""Elects the replica of the operator that reconciles. See safety rule 44 (one operator per cluster).

A standby starts no watches and no reconcile loops. A leader that loses its Lease exits, and restarts as a standby.
"""

import asyncio

import structlog

from ..k8s.client import KubeError
from ..k8s.lease import Lease
from ..settings import MustRestart

log = structlog.get_logger(__name__)

RENEW_SECONDS = 5.0
POLL_SECONDS = 4.0


class Election:
    def __init__(self, lease: Lease):
        self.lease = lease
        self.error = ""  # This explains why the replica cannot become the leader. The readiness probe reports it.

    async def wait_until_leader(self) -> None:
        last_message = ""
        while True:
            try:
                await self.lease.acquire(RENEW_SECONDS)
                self.error = ""
            except KubeError as error:
                self.error = "" if error.status == 409 else f"cannot access the Lease for leader election: {error}"
            if self.lease.held:
                log.info("operator_elected", predecessor=self.lease.predecessor)
                return
            if (why := self.error or "another replica is the leader") != last_message:
                log.info("start_delayed", why=why)
                last_message = why
            await asyncio.sleep(POLL_SECONDS)

    async def stay_leader(self) -> None:
        """Renews the Lease, and raises MustRestart once it has expired or is lost."""
        await self.lease.keep_renewed(RENEW_SECONDS)
        raise MustRestart("this replica could not renew the Lease for leader election")
