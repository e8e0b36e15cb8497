"""Remembers the results of reads until a watch reports a change that could affect them. This module does no I/O.

Invariants:

* A result is kept only if its watch was open from before the request until now.
* A change that arrives during a request discards that request's result.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from .. import names
from ..api.base import Manifest

MAX_AGE_SECONDS = 1800.0  # This limit also frees the results for deleted clusters.
# An idle cluster does not read these kinds, except for the Deployment of its archiver.
UNWATCHED_KINDS = ("ControllerRevision", "Deployment", "Job", "Lease")
WARNINGS = "type=Warning"


@dataclass(frozen=True, slots=True)
class Query:
    """The objects that a get, a list or a watch selects. An empty field does not restrict them."""

    api: str
    kind: str
    namespace: str
    name: str = ""
    selector: str = ""
    fields: str = ""
    name_prefix: str = ""

    def may_select(self, manifest: Manifest) -> bool:
        """Returns False if the query certainly excludes this object, of which only the metadata may be known."""
        meta = manifest["metadata"]
        labels = meta.get("labels") or {}
        return (
            self.name in ("", meta["name"])
            and meta["name"].startswith(self.name_prefix)
            and all(labels.get(key) == value for key, value in _parse_equalities(self.selector))
            and all(_read_field(manifest, path) in (None, value) for path, value in _parse_equalities(self.fields))
        )


@dataclass(slots=True)
class _Entry:
    requested_at: float
    objects: list[Manifest] | None = None  # This is None while the request is in flight.

    def may_contain(self, name: str) -> bool:
        return self.objects is None or any(item["metadata"]["name"] == name for item in self.objects)


class ReadCache:
    """The cache that all reconcile loops share. Callers must not modify the manifests.

    `start_watch` is called once for each watch that the cache needs. That watch then calls `opened`, `changed` and
    `closed`. If `cluster_wide` is False, each namespace has its own watches.
    """

    def __init__(self, start_watch: Callable[[Query], None], monotonic: Callable[[], float], *, cluster_wide: bool):
        self._start_watch, self._monotonic, self._cluster_wide = start_watch, monotonic, cluster_wide
        self._started: set[Query] = set()
        self._entries: dict[Query, dict[str, dict[Query, _Entry]]] = {}  # by open watch, namespace and query
        self._swept_at = monotonic()

    def find(self, query: Query) -> list[Manifest] | None:
        """Returns the cached result, or None if there is none."""
        entry = self._entries_for(query).get(query)
        return None if entry is None or self._is_old(entry) else entry.objects

    async def load(self, query: Query, read: Callable[[], Awaitable[list[Manifest]]]) -> list[Manifest]:
        """Returns the result of `read`, and caches it if possible."""
        self._sweep()
        entry = self._entries_for(query)[query] = _Entry(self._monotonic())
        entry.objects = await read()
        watch = self._choose_watch(query)
        if watch is not None and watch not in self._started:
            self._started.add(watch)
            self._start_watch(watch)
        return entry.objects

    def opened(self, watch: Query) -> None:
        self._entries.setdefault(watch, {})

    def closed(self, watch: Query) -> None:
        self._entries.pop(watch, None)

    def changed(self, watch: Query, manifest: Manifest) -> None:
        """Discards the results that the created, modified or deleted object is part of, or should be part of."""
        meta = manifest["metadata"]
        for namespace in ("", meta.get("namespace", "")):
            entries = self._entries.get(watch, {}).get(namespace, {})
            for query, entry in list(entries.items()):
                if query.may_select(manifest) or (not query.name and entry.may_contain(meta["name"])):
                    del entries[query]

    def _entries_for(self, query: Query) -> dict[Query, _Entry]:
        """Returns the table for this query. Without an open watch, it returns a table that is not kept."""
        watch = self._choose_watch(query)
        return self._entries[watch].setdefault(query.namespace, {}) if watch in self._entries else {}

    def _choose_watch(self, query: Query) -> Query | None:
        """Returns the watch that covers the query, if any. Pods and Events change too often to watch all of them."""
        selector = names.CLUSTER_LABEL if query.kind == "Pod" else ""
        fields = WARNINGS if query.kind == "Event" else ""
        if (
            query.kind in UNWATCHED_KINDS
            or (selector and selector not in dict(_parse_equalities(query.selector)))
            or (fields and fields not in query.fields.split(","))
        ):
            return None
        return Query(query.api, query.kind, "" if self._cluster_wide else query.namespace, "", selector, fields)

    def _is_old(self, entry: _Entry) -> bool:
        return self._monotonic() - entry.requested_at > MAX_AGE_SECONDS

    def _sweep(self) -> None:
        if self._monotonic() - self._swept_at < MAX_AGE_SECONDS:
            return
        self._swept_at = self._monotonic()
        for watch, namespaces in self._entries.items():
            self._entries[watch] = {
                namespace: recent
                for namespace, entries in namespaces.items()
                if (recent := {query: entry for query, entry in entries.items() if not self._is_old(entry)})
            }


def _parse_equalities(selector: str) -> list[tuple[str, str]]:
    """Returns the terms of the form `key=value`. Ignoring the other terms can only select more objects."""
    terms = [term.split("=") for term in selector.split(",") if "!" not in term]
    return [(term[0], term[1]) for term in terms if len(term) == 2]


def _read_field(manifest: Manifest, path: str) -> Any:
    value: Any = manifest
    for key in path.split("."):
        value = value.get(key) if isinstance(value, dict) else None
    return value
