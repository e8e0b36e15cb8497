"""Runs the clusters that the console's tests share."""

import contextlib
import pathlib
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass
from typing import Any

import httpx
from tests.support.process_cluster import ProcessCluster, cluster


@dataclass
class Served:
    """A running cluster. `url` is its first member's client URL, and `http` sends requests there as an administrator.

    `admin_token` is empty if authentication is disabled.
    """

    cluster: ProcessCluster
    url: str
    http: httpx.AsyncClient
    admin_token: str

    async def create_token(self, name: str, **permissions: Any) -> str:
        """Returns the secret of a new token, as in `create_token("reader", read=["app/"])`."""
        response = await self.http.post("/v1/tokens", json={"name": name, **permissions})
        assert response.status_code == 201, response.text
        return response.json()["token"]


@contextlib.asynccontextmanager
async def serve(
    root: pathlib.Path,
    *names: str,
    options: Iterable[str] = (),
    authentication: bool = False,
    expected: Iterable[str] = (),
) -> AsyncIterator[Served]:
    """Fails if a member logs an error, unless the name of its event is in `expected`."""
    async with cluster(root, *names, options=options) as running:
        first, token = running.members[names[0]], ""
        if authentication:
            response = await running.http.post(f"{first.peer_url}/admin/access", json={"enabled": True})
            token = response.raise_for_status().json()["token"]
        headers = {"authorization": f"Bearer {token}"} if token else {}
        async with httpx.AsyncClient(base_url=first.client_url, headers=headers, trust_env=False, timeout=60) as http:
            yield Served(running, first.client_url, http, token)
        assert [line for line in running.complaints() if not any(event in line for event in expected)] == []
