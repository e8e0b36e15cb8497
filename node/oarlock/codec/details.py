"""Carries the properties of a value that JSON omits: the time zones of datetimes, and the `maxlen` of deques.

These details travel beside the JSON, in a request header or in a field of the response, so that a receiver that does
not know them ignores them. For each path (see `Traversal`), they list the property of all values in run-length form:

    {"zones": {"meetings.start": [["Europe/Berlin", 2], [null, 1]]}, "maxlens": {"recent": [[10, 1]]}}

A path is ignored if the receiver finds a different number of values there, as a different version of the class may.
"""

import base64
import datetime as dt
import functools
import json
import re
import sys
import zlib
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import groupby
from typing import Annotated, Any, Final
from zoneinfo import ZoneInfo

import msgspec

from oarlock.codec import canonical
from oarlock.codec.node import Mismatch, Node
from oarlock.codec.types.traversal import Traversal

Size = Annotated[int, msgspec.Meta(ge=0, le=sys.maxsize)]

MAX_HEADER_BYTES: Final = 8000  # nginx and Apache limit a header to 8 KiB by default.
MAX_JSON_BYTES: Final = 1 << 20
_UNCOMPRESSED_BYTES: Final = 500
_ZONE_NAME: Final = re.compile(r"[\w+-]{1,40}(/[\w+-]{1,40}){0,3}", re.ASCII)


class Details(msgspec.Struct, omit_defaults=True):
    """The time zones of datetimes and the maximum lengths of deques, by path, as pairs of a value and a count."""

    zones: dict[str, list[tuple[str | None, Size]]] = {}
    maxlens: dict[str, list[tuple[Size | None, Size]]] = {}


def may_have_details(nodes: Iterable[Node]) -> bool:
    return any(cls in (dt.datetime, deque) for node in nodes for cls in node.classes)


def collect(values: Mapping[str, Any], *, in_response: bool) -> Details | None:
    """Returns the details of named values, or None if they have none."""
    zones, maxlens = _properties(values, in_response=in_response)
    details = Details(_runs(zones), _runs(maxlens))
    return details if details.zones or details.maxlens else None


def restore(values: Mapping[str, Any], details: Details, *, in_response: bool) -> dict[str, Any]:
    """Returns the values with their details. Raises Mismatch if a request names an unknown time zone."""
    found_zones, found_maxlens = _properties(values, in_response=in_response)
    zones, maxlens = _expanded(details.zones, found_zones), _expanded(details.maxlens, found_maxlens)

    def visit(value: Any, path: str) -> Any:
        if isinstance(value, dt.datetime) and path in zones and (name := next(zones[path])) is not None:
            if (zone := _zone(name)) is not None:
                return _in_zone(value, zone)
            if not in_response:
                raise Mismatch(
                    f"The member does not know the time zone {name!a:.60}; update its package tzdata, or send UTC", path
                )
        if isinstance(value, deque) and path in maxlens and (maxlen := next(maxlens[path])) is not None:
            return deque(value, maxlen) if len(value) <= maxlen else value
        return value

    traversal = _traversal(visit, in_response=in_response)
    return {name: traversal.apply(value, name) for name, value in values.items()}


def to_header(details: Details) -> str:
    """Returns the details as JSON, or as compressed JSON in base64 if they are long. Raises ValueError."""
    text = json.dumps(msgspec.to_builtins(details), separators=(",", ":"))
    header = text if len(text) <= _UNCOMPRESSED_BYTES else base64.b64encode(zlib.compress(text.encode(), 9)).decode()
    if len(header) > MAX_HEADER_BYTES or len(text) > MAX_JSON_BYTES:
        raise ValueError(
            "the arguments switch between time zones or deque lengths too often for one request; sort the values by"
            " time zone, convert them to UTC, or split the call"
        )
    return header


def from_header(header: bytes) -> Details:
    """Parses the result of `to_header`. Raises Mismatch."""
    try:
        if not header.startswith(b"{"):
            header = zlib.decompressobj().decompress(base64.b64decode(header), MAX_JSON_BYTES)
        return msgspec.json.decode(header, type=Details)
    except (ValueError, msgspec.DecodeError, zlib.error, RecursionError) as error:
        raise Mismatch(f"The header Oarlock-Details is malformed ({error}); correct or remove it") from None


def _zone_name(zone: dt.tzinfo | None) -> str | None:
    """Returns the name to send. A zone with a private name and a constant offset is fully described by that offset."""
    if not isinstance(zone, ZoneInfo) or zone.key is None:
        return None
    is_constant = zone.utcoffset(None) is not None
    return None if is_constant and (zone.key == "localtime" or _zone(zone.key) is None) else zone.key


def _properties(
    values: Mapping[str, Any], *, in_response: bool
) -> tuple[dict[str, list[str | None]], dict[str, list[int | None]]]:
    zones: dict[str, list[str | None]] = defaultdict(list)
    maxlens: dict[str, list[int | None]] = defaultdict(list)

    def visit(value: Any, path: str) -> Any:
        if isinstance(value, dt.datetime):
            zones[path].append(_zone_name(value.tzinfo))
        elif isinstance(value, deque):
            maxlens[path].append(value.maxlen)
        return value

    traversal = _traversal(visit, in_response=in_response)
    for name, value in values.items():
        traversal.apply(value, name)
    return zones, maxlens


def _traversal(visit: Callable[[Any, str], Any], *, in_response: bool) -> Traversal:
    field_names = _visible_fields if in_response else canonical.field_names
    return Traversal(visit, field_names, lambda item: canonical.canonical(item, canonical.Options()))


@functools.cache
def _visible_fields(cls: type) -> tuple[str, ...]:
    if not hasattr(cls, "__pydantic_fields__"):
        return canonical.field_names(cls)
    from oarlock.codec.types import withheld

    return withheld.visible_fields(cls)


def _runs[T](properties: Mapping[str, list[T]]) -> dict[str, list[tuple[T, int]]]:
    return {
        path: [(item, len(list(run))) for item, run in groupby(items)]
        for path, items in properties.items()
        if any(item is not None for item in items)
    }


def _expanded[T](runs: Mapping[str, list[tuple[T, int]]], found: Mapping[str, list[T]]) -> dict[str, Iterator[T]]:
    return {
        path: (item for item, count in runs[path] for _ in range(count))
        for path, items in found.items()
        if sum(count for _, count in runs.get(path, ())) == len(items)
    }


def _zone(name: str) -> ZoneInfo | None:
    return _load_zone(name) if _ZONE_NAME.fullmatch(name) else None


@functools.lru_cache(maxsize=2048)  # ZoneInfo itself keeps only eight unused zones, and reads the others from the disk.
def _load_zone(name: str) -> ZoneInfo | None:
    try:
        return ZoneInfo(name)
    except KeyError, ValueError, OSError, TypeError:
        # Some operating systems have a copy of each zone in the directory posix.
        return _load_zone(name.removeprefix("posix/")) if name.startswith("posix/") else None


def _in_zone(value: dt.datetime, zone: ZoneInfo) -> dt.datetime:
    """Returns the time in the zone, or unchanged if the zone has a different UTC offset at that time.

    JSON cannot hold an offset with seconds. It has such a time either with a rounded offset, or in UTC.
    """
    if (offset := value.utcoffset()) is None:
        return value
    for fold in (0, 1):  # Unlike `astimezone`, this keeps a time that the clocks skip.
        zoned = value.replace(tzinfo=zone, fold=fold)
        if abs((zoned.utcoffset() or dt.timedelta()) - offset) <= dt.timedelta(seconds=30):
            return zoned
    with suppress(OverflowError):
        if (zoned := value.astimezone(zone)).second != value.second:
            return zoned
    return value
