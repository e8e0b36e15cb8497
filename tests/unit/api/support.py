"""Request helpers and a sample state machine for the tests of the HTTP APIs."""

from typing import Any

import httpx
from tests.support.in_process_member import RunningMember

from oarlock import Machine, Rejected, Table, command, query
from oarlock.wire.admin_models import StatusResponse


async def status(member: RunningMember) -> StatusResponse:
    return StatusResponse.model_validate_json((await member.peer.get("/admin/status")).content)


def code(response: httpx.Response) -> tuple[int, str]:
    return response.status_code, response.json()["code"]


async def issued(member: RunningMember, name: str, **rights: Any) -> str:
    response = await member.peer.post("/admin/tokens", json={"name": name, **rights})
    assert response.status_code == 201, response.text
    token: str = response.json()["token"]
    return token


class Ledger(Machine):
    """Sums by name."""

    sums: Table[str, int]

    @command
    def add(self, name: str, amount: int = 1) -> int:
        """Add to a sum.

        And return it.
        """
        if amount == 13:
            raise Rejected("not thirteen", code="unlucky")
        self.sums[name] = self.sums.get(name, 0) + amount
        return self.sums[name] // (amount != 7)

    @command
    def large(self, size: int) -> str:
        self.sums["large"] = size
        return "x" * size

    @command(since=2)
    def later(self) -> None: ...

    @query
    def sum(self, name: str, least: int | None = None) -> int | None:
        """What a sum is."""
        if name == "wrong":
            raise ValueError(name)
        found = self.sums.get(name)
        return found if found is None or least is None or found >= least else least
