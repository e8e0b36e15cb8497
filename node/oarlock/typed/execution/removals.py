"""Deletes the data that a class declares as `Removed`, as a part of the activation of its version.

The data is deleted atomically and not in the background, so the next version can reuse a name without reviving values.
"""

from contextlib import suppress

import msgspec
from msgspec.structs import replace

from oarlock.codec import wire
from oarlock.codec.node import walk
from oarlock.codec.types.removal import field_labels
from oarlock.typed.definition import Machine
from oarlock.typed.rows.source import FAILED_TIMERS, Changes, RowSource, scan
from oarlock.typed.tables import Field, ValueField
from oarlock.typed.timers import TIMERS, Timer, decode_failed_timer, decode_timer
from oarlock.typed.versions.active_version import value_schema


def removed_data(cls: type[Machine], source: RowSource) -> Changes:
    """Returns the changes that delete removed tables and values, and the removed fields of rows and timers."""
    changes: Changes = []
    for field in cls._fields.values():
        if field.is_removed:
            changes += [(key, data, None) for key, data in scan(source, field.prefix)]
        elif field.codec.has_removed:
            changes += [(key, data, without_removed(field, data)) for key, data in scan(source, field.prefix)]
            if isinstance(field, ValueField) and source.get(field.prefix) is None:
                changes.append((field.prefix, None, without_removed(field, field.default)))
    removed = {name for call in cls._commands.values() for name in call.signature.removed_fields}
    removed |= field_labels([node for field in cls._fields.values() for node in walk(field.codec.root)], removed=True)
    if removed:
        changes += [
            (key, data, _timer(cls, decode_timer(data), removed).encode()) for key, data in scan(source, TIMERS)
        ]
        for key, data in scan(source, FAILED_TIMERS):
            failure = decode_failed_timer(data)
            changes.append(
                (key, data, msgspec.msgpack.encode(replace(failure, timer=_timer(cls, failure.timer, removed))))
            )
    return [(key, before, after) for key, before, after in changes if before != after]


def without_removed(field: Field, data: bytes) -> bytes:
    """Returns an encoded row without its removed fields."""
    return field.codec.project(data, value_schema(field.exact_schema)).data if field.codec.has_removed else data


def _timer(cls: type[Machine], timer: Timer, removed: set[str]) -> Timer:
    """Deletes the removed fields from a timer, or else records them. `removed` has all removed fields of the class."""
    if (call := cls._commands.get(timer.name)) is not None:
        removed = call.signature.removed_fields
        # The activation reports a pending timer with invalid arguments later. A failed timer never blocks it.
        with suppress(ValueError):
            arguments = call.signature.project(timer.arguments, call.signature.schema).data
            return replace(timer, arguments=arguments, removed_fields=tuple(sorted({*timer.removed_fields} - removed)))
    present = {name for name in removed if name.endswith("]") or wire.encode(name) in timer.arguments}
    return replace(timer, removed_fields=tuple(sorted({*timer.removed_fields, *present})))
