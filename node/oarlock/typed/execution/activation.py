"""Computes the changes that activate a version of the class: its migration, and its indexes.

Nothing is appended to the Raft log unless every step succeeds, so a failed activation can be tried again with the same
version.
"""

import inspect
from collections.abc import Mapping
from typing import Any

from oarlock.codec import InvalidArguments
from oarlock.typed.command_context import Context
from oarlock.typed.definition import Machine
from oarlock.typed.errors import CannotActivate
from oarlock.typed.execution.default_fill import generated_defaults
from oarlock.typed.execution.invocation import allow_timers
from oarlock.typed.execution.removals import removed_data
from oarlock.typed.indexes.index import ENTRY_VALUE, IndexField, prefix_of
from oarlock.typed.rows.buffer import Rows
from oarlock.typed.rows.overlay import Overlay
from oarlock.typed.rows.source import Changes, RowSource, scan
from oarlock.typed.tables import Field, TableField
from oarlock.typed.timers import PERIODIC, TIMERS, decode_timer
from oarlock.typed.versions.active_form import ActiveForm
from oarlock.typed.versions.active_version import UNFILLED, ActiveVersion, unfilled_key
from oarlock.typed.versions.compatibility import DELETED, EXACT, RETIRED, kind_of, stored_types


def activation_changes(active: ActiveVersion, source: RowSource, context: Context) -> Overlay:
    """Computes the row changes that activate this member's class version, and returns them as an `Overlay`.

    Raises CannotActivate, or any exception that the user's code raises.
    """
    cls, changes = active.cls, Overlay(source)
    if active.is_adopted and not active.is_older:
        return changes  # Only the digests of the index functions are recorded.
    active.check_defaults(source)
    _check_dropped_names(active)
    # Generated defaults are stored first, so that the migration and the indexes see their final values.
    for field in _changed_fields(active):
        changes.write(generated_defaults(field, changes))
    if 0 < active.version < cls.version:
        changes.write(_run_migration(cls, active.version, changes, context))
    changes.write(removed_data(cls, changes))
    _check_removed_tables(cls, active.schema, changes)
    _check_timers(cls, changes)
    for name, schema in active.schema.items():
        if kind_of(schema) == "index" and name not in cls._indexes:
            changes.write([(key, value, None) for key, value in scan(changes, prefix_of(name))])
    for index in cls._indexes.values():  # A change to an index function can go undetected, so all are rebuilt.
        changes.write(_rebuild_index(index, changes))
    changes.write(_internal_changes(active, changes))
    return changes


def _changed_fields(active: ActiveVersion) -> list[Field]:
    """Returns the tables and values whose stored rows may be in an outdated form.

    These are the tables and values whose schema has changed. If the class version was activated before cluster version
    3, the function returns every table and value, because they all use the older encoding.
    """
    fields = active.cls._fields.values()
    return [
        field
        for field in fields
        if not active.is_adopted
        or active.schema.get(field.name) != field.schema
        or DELETED + field.name in active.schema
    ]


def _run_migration(cls: type[Machine], old: int, source: RowSource, context: Context) -> Changes:
    rows = Rows(source, writable=True)
    allow_timers(context, rows, ActiveForm(ActiveVersion(cls, cls.version, {}, source)))
    state = cls._at(rows, context)
    try:
        for version in range(old, cls.version):
            steps: Any = state.migrate(version)
            if inspect.iscoroutine(steps) or inspect.isasyncgen(steps):
                getattr(steps, "close", lambda: None)()
                raise CannotActivate(f"{cls.__name__}.migrate cannot be async; remove the keyword `async`")
            for _ in steps if inspect.isgenerator(steps) else ():
                pass
        return rows.changes()
    finally:
        if rows.failure is not None:
            raise rows.failure


def _check_dropped_names(active: ActiveVersion) -> None:
    """Raises CannotActivate if the rows of a dropped table or value would reappear."""
    for name in active.dropped:
        if not active.cls._fields[name].is_removed:
            raise CannotActivate(
                f"version {active.cls.version} declares {name}, which still has the data that an earlier version left"
                f" behind; use a different name, or first deploy a version that declares {name} as `Removed[...]`,"
                " whose `migrate` can copy any data that you need"
            )


def _check_removed_tables(cls: type[Machine], schema: Mapping[str, str], source: RowSource) -> None:
    """Raises CannotActivate if the new class both removes a non-empty table and adds an empty table.

    Such a change is probably an attempt to rename the table, which would leave its rows behind under the old name.
    """
    stored_schemas = stored_types(schema)
    added = [f.name for f in cls._fields.values() if isinstance(f, TableField) and f.name not in stored_schemas]
    for name, type_schema in schema.items():
        if kind_of(type_schema) != "table" or name.startswith((RETIRED, EXACT)) or name in cls._fields:
            continue
        rows = source.length(name.encode() + b"\0")
        if rows and (empty := [table for table in added if not source.length(table.encode() + b"\0")]):
            raise CannotActivate(
                f"version {cls.version} removes the table {name}, which has {rows:,} rows, and adds the empty table"
                f" {empty[0]}; declare {name} as `Removed[Table[...]]` in this version, and copy any rows that you need"
                " in `migrate`"
            )


def _check_timers(cls: type[Machine], source: RowSource) -> None:
    for _, data in scan(source, TIMERS):
        timer = decode_timer(data)
        if timer.failures:  # If the new version cannot run this timer, the timer fails again and is kept.
            continue
        call = cls._commands.get(timer.name)
        try:
            if call is None:
                raise InvalidArguments("that command has been removed")
            call.signature.decode(timer.arguments)
        except InvalidArguments as error:
            raise CannotActivate(
                f"a pending timer for {timer.name} does not fit version {cls.version}: {error}; keep the command and"
                " its parameters until its timers have fired, or cancel them in `migrate`"
            ) from None


def _rebuild_index(index: IndexField, source: RowSource) -> Changes:
    """Returns the changes that make the entries of an index match the rows of its table."""
    expected_entries: dict[bytes, None] = {}
    used_keys: set[bytes] = set()
    for row, data in scan(source, index.table.prefix):
        entry = index.entry(row, index.table.codec.decode(data))
        if entry is None:
            continue
        expected_entries[entry] = None
        if index.unique:
            key = entry[: len(entry) - len(row) + len(index.table.prefix)]
            if key in used_keys:
                raise CannotActivate(f"{index.violation(entry)}; remove the duplicate in `migrate`")
            used_keys.add(key)
    changes: Changes = []
    for entry, value in scan(source, index.prefix):
        if entry in expected_entries:
            del expected_entries[entry]
        else:
            changes.append((entry, value, None))
    return changes + [(entry, None, ENTRY_VALUE) for entry in expected_entries]


def _internal_changes(active: ActiveVersion, source: RowSource) -> Changes:
    """Returns the changes to Oarlock's internal tables.

    If stored rows may lack an attribute that has a default, the changes schedule a backfill of that table or value (see
    `default_fill.py`). If a command is no longer periodic, the changes delete the record of its last run.
    """
    cls = active.cls
    changes: Changes = []
    for field in _changed_fields(active):
        is_empty = isinstance(field, TableField) and not source.length(field.prefix)
        if field.codec.has_defaults and not is_empty and not field.is_removed:
            changes.append((unfilled_key(field), source.get(unfilled_key(field)), field.prefix))
    for key, value in scan(source, UNFILLED):
        marked = cls._fields.get(key[len(UNFILLED) :].decode())
        if marked is None or marked.is_removed:
            changes.append((key, value, None))
    for key, value in scan(source, PERIODIC):
        call = cls._commands.get(key[len(PERIODIC) :].decode())
        if call is None or not call.every_ms:
            changes.append((key, value, None))
    return changes
