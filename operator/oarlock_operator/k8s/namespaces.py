"""Lists objects in several namespaces, some of which may not exist.

A namespace is deleted together with the operator's Role in it, so the API server responds with 403 for a missing
namespace. Such a namespace counts as empty, and the tokens of its RaftUsers are revoked. However, an API server may
also respond with 403 while it starts. A namespace that was readable therefore counts as empty only after a delay.

After all namespaces were forbidden, their permissions may return one at a time. A list of RaftUsers then waits longer,
even for a namespace that this process has never read, because the operator may have restarted during the outage.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

import structlog

from .. import names
from ..api.base import Manifest
from .client import KubeError

log = structlog.get_logger(__name__)

GRACE_SECONDS = 10.0
RECOVERY_SECONDS = 120.0
RECHECK_SECONDS = 30.0

Read = Callable[[str], Awaitable[list[Manifest]]]


@dataclass(slots=True)
class _Access:
    was_readable: bool = False
    forbidden_since: float = math.inf
    skipped_until: float | None = None
    why: str = ""


class NamespaceAccess:
    """Remembers the unreadable namespaces. `on_missing` is called when a namespace starts to count as empty."""

    def __init__(self, monotonic: Callable[[], float], on_missing: Callable[[str], None] = lambda namespace: None):
        self._monotonic, self._on_missing = monotonic, on_missing
        self._access: dict[tuple[str, str], _Access] = {}
        self._all_forbidden_at = -math.inf

    async def collect(self, namespaces: Sequence[str], kind: str, read: Read) -> list[Manifest]:
        """Returns the objects of all readable namespaces. Raises KubeError, also if no namespace is readable."""
        if len(namespaces) == 1:
            return list(await read(namespaces[0]))
        results = await asyncio.gather(*(self._read_if_present(namespace, kind, read) for namespace in namespaces))
        if all(result is None for result in results):
            self._all_forbidden_at = self._monotonic()
            for namespace in namespaces:  # The permissions are likely to return in all namespaces at the same time.
                if (access := self._access[namespace, kind]).skipped_until is not None:
                    access.skipped_until = self._monotonic()
            raise KubeError(403, f"listing {kind} objects is forbidden in the namespaces {', '.join(namespaces)}")
        for namespace, result in zip(namespaces, results, strict=True):
            if result is None and self._access[namespace, kind].skipped_until is None:
                self._start_skipping(namespace, kind)
        return [item for result in results for item in result or ()]

    async def _read_if_present(self, namespace: str, kind: str, read: Read) -> list[Manifest] | None:
        access, now = self._access.setdefault((namespace, kind), _Access()), self._monotonic()
        if access.skipped_until is not None and now < access.skipped_until:
            return None
        try:
            objects = await read(namespace)
        except KubeError as error:
            if error.status != 403:
                raise
            access.why, access.forbidden_since = error.why, min(access.forbidden_since, now)
            if access.skipped_until is not None:
                access.skipped_until = now + RECHECK_SECONDS
            return None
        self._access[namespace, kind] = _Access(was_readable=True)
        return objects

    def _start_skipping(self, namespace: str, kind: str) -> None:
        """Lets a forbidden namespace count as empty. Raises KubeError if its permissions may be about to return."""
        access, now = self._access[namespace, kind], self._monotonic()
        is_recovering = kind == names.USER_KIND and now - self._all_forbidden_at < RECOVERY_SECONDS
        if is_recovering or (access.was_readable and now - access.forbidden_since < GRACE_SECONDS):
            raise KubeError(503, f"namespace {namespace} has just become unreadable: {access.why}")
        log.warning("namespace_skipped", namespace=namespace, why=access.why)
        self._on_missing(namespace)
        access.skipped_until = now + RECHECK_SECONDS
