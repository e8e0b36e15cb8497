"""Acquires, renews and releases a Kubernetes Lease. See safety rule 44 (one operator per cluster).

Invariants:

* If another process holds the Lease, this process measures how long the Lease stays unchanged. The Lease counts as
  expired once that time reaches the Lease's duration. The time is measured on the local monotonic clock. The timestamps
  in the Lease are ignored.
* This process considers itself the holder for `DURATION_SECONDS` after each renewal. That time counts from the start of
  the renewal request.
* A renewal is normally one request, whose preconditions prove that nobody else has written the Lease.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime

from ..api.base import Manifest
from .client import Kube, KubeError

API = "coordination.k8s.io/v1"
DURATION_SECONDS = 15.0
RETRY_SECONDS = 1.0


@dataclass(slots=True)
class _ForeignHolder:
    """The resourceVersion of a Lease that another process holds, and the time when that version was first seen."""

    resource_version: str
    since: float


class Lease:
    """One process's view of a Lease. `metadata` has the Lease's name and namespace, and optionally its owner."""

    def __init__(self, kube: Kube, metadata: Manifest, identity: str, monotonic: Callable[[], float]):
        self._kube, self._metadata, self._identity, self._monotonic = kube, metadata, identity, monotonic
        self._written: Manifest | None = None  # This is None once the Lease is known to be released or lost.
        self._renewed_at = -math.inf
        self._foreign: _ForeignHolder | None = None
        self._writing = asyncio.Lock()
        self.common_metadata: Manifest | None = None  # If None, the Lease keeps its labels and annotations.
        self.acquisitions = 0  # If this number has changed, another process may have held the Lease in between.
        self.predecessor = ""  # This is the holder that the last acquisition replaced, if there was one.

    @property
    def age(self) -> float:
        """The seconds since the last renewal. The age is infinite if the Lease was released, lost or never held."""
        return math.inf if self._written is None else self._monotonic() - self._renewed_at

    @property
    def held(self) -> bool:
        return self.age < DURATION_SECONDS

    async def acquire(self, max_age: float, expired_holder: str = "") -> None:
        """Acquires the Lease if it is available, or renews it if it has reached `max_age`. Raises KubeError.

        `expired_holder` is a process that is known to have stopped acting, so its Lease is available immediately.
        """
        async with self._writing:
            await self._renew(max_age)
            if self._written is not None:
                return
            live = await self._read()
            holder = _holder_of(live)
            if holder in ("", self._identity, expired_holder) or self._has_expired(live):
                await self._write(live)
                self.acquisitions += 1
                self.predecessor, self._foreign = holder, None

    async def keep_renewed(self, interval: float) -> None:
        """Renews the Lease every `interval` seconds, and returns once it is no longer held. It never acquires it."""
        while self.held:
            await asyncio.sleep(interval - self.age if self.age < interval else RETRY_SECONDS)
            with contextlib.suppress(KubeError, TimeoutError):
                async with asyncio.timeout(max(0.0, DURATION_SECONDS - self.age)), self._writing:
                    await self._renew(interval - RETRY_SECONDS)

    async def release(self) -> None:
        """Releases the Lease so that another process can take over immediately. Errors are ignored."""
        was_held, self._written = self.held, None
        with contextlib.suppress(KubeError):
            if was_held and _holder_of(live := await self._read()) == self._identity:
                await self._kube.replace({**live, "spec": {**live["spec"], "holderIdentity": ""}})

    async def _renew(self, max_age: float) -> None:
        if self._written is None or self.age < max_age:
            return
        try:
            await self._write(self._written)
        except KubeError as error:
            if error.status not in (404, 409):
                raise
            live = await self._read()
            if _holder_of(live) == self._identity:  # The response to an earlier renewal was lost, for example.
                await self._write(live)
            else:
                self._written = None

    async def _read(self) -> Manifest:
        """Returns the Lease, or an empty manifest if it does not exist."""
        return await self._kube.get(API, "Lease", self._metadata["namespace"], self._metadata["name"]) or {}

    async def _write(self, live: Manifest) -> None:
        """Writes the Lease. If new labels or annotations are rejected, it keeps the old ones and is not lost."""
        kept = {key: value for key, value in live.get("metadata", {}).items() if key in ("labels", "annotations")}
        wanted = kept if self.common_metadata is None else self.common_metadata
        try:
            await self._send(live, wanted)
        except KubeError as error:
            if not error.is_rejection or wanted == kept:
                raise
            await self._send(live, kept)

    async def _send(self, live: Manifest, common_metadata: Manifest) -> None:
        began, manifest = self._monotonic(), self._build_manifest(live)
        manifest["metadata"] |= common_metadata
        self._written = await (self._kube.replace(manifest) if live else self._kube.create(manifest))
        self._renewed_at = began

    def _has_expired(self, live: Manifest) -> bool:
        version, now = live["metadata"]["resourceVersion"], self._monotonic()
        if self._foreign is None or self._foreign.resource_version != version:
            self._foreign = _ForeignHolder(version, now)
        return now - self._foreign.since > float(live["spec"].get("leaseDurationSeconds", DURATION_SECONDS))

    def _build_manifest(self, live: Manifest) -> Manifest:
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        before = live.get("spec", {})
        same = before.get("holderIdentity") == self._identity
        spec = {
            "holderIdentity": self._identity,
            "leaseDurationSeconds": int(DURATION_SECONDS),
            "renewTime": now,
            "acquireTime": before.get("acquireTime", now) if same else now,
            "leaseTransitions": int(before.get("leaseTransitions", 0)) + (0 if same or not before else 1),
        }
        # Without the UID, an update would silently re-create a deleted Lease.
        preconditions = {key: live["metadata"][key] for key in ("uid", "resourceVersion")} if live else {}
        return {"apiVersion": API, "kind": "Lease", "metadata": self._metadata | preconditions, "spec": spec}


def _holder_of(lease: Manifest) -> str:
    return str(lease.get("spec", {}).get("holderIdentity", ""))
