"""Simulates the routes that merged calls use, for an `AsyncClient` on a virtual clock.

Every put and increment adds 1 to its key, so a key's value shows how often its writes were applied.
"""

import asyncio
import base64
import json
from collections import Counter

import httpx
from tests.unit.client.support import URLS, ok, problem

from oarlock.client import AsyncClient

TIMEOUT = 10


def failed(status, code):
    return {"error": {"status": status, "code": code, "outcome": "not_applied", "detail": code}}


class SimulatedStore:
    """`network` gets each request and a function that serves it. `reject` may return the error for a write."""

    def __init__(self, seconds=0.001):
        self.seconds, self.release = seconds, "current"  # or "held" or "0.7.0"
        self.values, self.revision, self.records = Counter(), 1, {}
        self.requests = []  # the path and the number of operations of each request
        self.network, self.reject, self.max_bytes = self.deliver, lambda key: None, 1 << 20
        self.client = AsyncClient(URLS[0], timeout=TIMEOUT)
        self.client._pools.create = lambda: httpx.MockTransport(self._handle)

    async def deliver(self, request, serve):
        await asyncio.sleep(self.seconds / 2)
        response = serve()
        await asyncio.sleep(self.seconds / 2)
        return response

    async def _handle(self, request):
        is_batch = request.url.path == "/v1/batch"
        self.requests.append((request.url.path, len(*json.loads(request.content).values()) if is_batch else 1))
        return await self.network(request, lambda: self._batch(request) if is_batch else self._single(request))

    def _batch(self, request):
        ((kind, operations),) = json.loads(request.content).items()
        if len(request.content) > self.max_bytes:
            return httpx.Response(413, html="too large for this proxy")
        if self.release == "0.7.0":
            return problem(400, "invalid_argument")
        if kind == "reads":
            return ok({"results": [self._read(one["get"]) for one in operations], "revision": self.revision})
        if self.release == "held":
            return problem(503, "version_not_in_force")
        results = self._write(request, [one.get("put") or one["increment"] for one in operations])
        return ok({"results": results, "revision": self.revision})

    def _single(self, request):
        key = request.url.path.removeprefix("/v1/kv/")
        if request.method == "GET":
            headers = {"etag": '"1"', "oarlock-version": "1", "oarlock-member": "x"}
            headers["oarlock-revision"] = str(self.revision)
            return httpx.Response(200, text=str(self.values[key]), headers=headers)
        if request.method == "POST":
            key = base64.b64decode(json.loads(request.content)["key_b64"]).decode()
        (result,) = self._write(request, [key])
        return problem(result["error"]["status"], result["error"]["code"]) if "error" in result else ok(result)

    def _read(self, key):
        return {"value": str(self.values[key]), "mod_revision": 1, "version": 1}

    def _write(self, request, keys):
        errors = [self.reject(key) for key in keys]
        if all(errors):  # A member then does not look up the idempotency key.
            return errors
        identity, fingerprint = request.headers["idempotency-key"], (request.url.path, request.content)
        if identity not in self.records:
            results = [error or self._apply(key) for key, error in zip(keys, errors, strict=True)]
            self.records[identity] = fingerprint, results
        assert self.records[identity][0] == fingerprint, "the client reused an idempotency key for a different request"
        return self.records[identity][1]

    def _apply(self, key):
        self.values[key] += 1
        self.revision += 1
        return {"revision": self.revision, "value": self.values[key]}
