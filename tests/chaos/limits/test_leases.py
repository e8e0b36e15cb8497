"""Reaches the limits of leases, and of keys with a TTL."""

from __future__ import annotations

import pytest
from tests.chaos.limits.clients import error_of
from tests.chaos.limits.limited_cluster import limited_cluster

DAY_SECONDS = 86_400


@pytest.mark.limit("TTL of a lease")
async def test_longest_ttl() -> None:
    async with limited_cluster() as cluster, cluster.phase("a lease of 366 days"):
        http = await cluster.connect()
        assert (await http.request("POST /v1/leases", {"ttl_seconds": 366 * DAY_SECONDS})).status == 201
        rejected = await http.request("POST /v1/leases", {"ttl_seconds": 366 * DAY_SECONDS + 1})
        assert error_of(rejected) == (400, "invalid_argument")
        assert str(366 * DAY_SECONDS) in rejected.problem["detail"]
        await cluster.kill_leader()
