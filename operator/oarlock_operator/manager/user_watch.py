"""Whose loop a change of a RaftUser wakes: that of the RaftCluster it names, and of the one that it named before.

Our own status writes are no news. What is remembered is bounded by the RaftUsers that there are.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from ..state.users import Key


class UserEvents:
    """`wake` takes the namespace and the name of a RaftCluster."""

    def __init__(self, wake: Callable[[str, str], None]):
        self._wake = wake
        self._known: dict[str, tuple[Key, Any]] = {}  # by uid

    def hear(self, raw: Mapping[str, Any], *, gone: bool) -> None:
        """One event of the watch. An object may have been stored without what its schema asks for now."""
        meta, named = raw["metadata"], (raw.get("spec") or {}).get("cluster") or {}
        cluster = (named.get("namespace") or meta["namespace"], named.get("name", ""))
        now = cluster, (meta.get("generation"), meta.get("deletionTimestamp"))
        before = self._known.pop(meta["uid"], None) if gone else self._known.get(meta["uid"])
        if not gone:
            self._known[meta["uid"]] = now
            if now == before:
                return
        for one in sorted({cluster, before[0] if before is not None else cluster}):
            self._wake(*one)
