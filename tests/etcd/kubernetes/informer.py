"""Follows a collection of objects as an informer does: it lists them once, and then applies the events of a watch."""

import asyncio
import json
from typing import Any

import httpx


def view_of(listing: dict[str, Any]) -> dict[str, int]:
    return {item["metadata"]["name"]: int(item["metadata"]["resourceVersion"]) for item in listing["items"]}


class Informer:
    """It lists again only if kube-apiserver reports that its version has expired, so a missed event stays visible."""

    def __init__(self, client: httpx.AsyncClient, path: str) -> None:
        self._client, self._path = client, path
        self._version: int | None = None
        self.view: dict[str, int] = {}
        self.lists = 0
        self.violations: list[str] = []

    async def run(self) -> None:
        while True:
            try:
                if self._version is None:
                    await self._list()
                await self._watch()
            except httpx.HTTPError:
                await asyncio.sleep(0.5)

    async def _list(self) -> None:
        listing = (await self._client.get(self._path)).raise_for_status().json()
        self.view, self._version = view_of(listing), int(listing["metadata"]["resourceVersion"])
        self.lists += 1

    async def _watch(self) -> None:
        """Each watch lasts ten seconds, so that watches also resume during the faults."""
        query = {"watch": "true", "resourceVersion": self._version, "timeoutSeconds": 10}
        async with self._client.stream("GET", self._path, params=query) as response:
            async for line in response.raise_for_status().aiter_lines():
                event = json.loads(line)
                if event["type"] != "ERROR":
                    self.apply(event["type"], event["object"]["metadata"])
                elif event["object"]["code"] == httpx.codes.GONE:
                    self._version = None

    def apply(self, kind: str, metadata: dict[str, Any]) -> None:
        name, version = metadata["name"], int(metadata["resourceVersion"])
        if version <= (self._version or 0):
            self.violations.append(f"{kind} {name} has the version {version}, which is not after {self._version}")
        if (kind == "ADDED") == (name in self.view):
            self.violations.append(f"{kind} {name} contradicts the earlier events")
        if kind == "DELETED":
            self.view.pop(name, None)
        else:
            self.view[name] = version
        self._version = version
