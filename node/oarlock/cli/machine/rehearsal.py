"""Activates a class on a scratch copy of a backup, with the executor and the apply code that a leader uses.

* No command and no timer runs, so the only user code is that of the migration, the stored types and the indexes.
* The rows stay on disk. As on a leader, the activation keeps its own changes in memory.
"""

import decimal
import time
import traceback
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import msgspec

from oarlock.cli.machine.report import Problem, Report, TableRows
from oarlock.machine.command import Batch, encode_batch
from oarlock.machine.environment import Environment
from oarlock.machine.errors import CannotApply
from oarlock.machine.execution import NEVER_MS, Assignment
from oarlock.raft.types import Entry, EntryKind
from oarlock.typed import Machine, TypedMachine
from oarlock.typed.errors import CannotActivate, VersionNotActive
from oarlock.typed.indexes.index import IndexField
from oarlock.typed.keys import key_codec
from oarlock.typed.metadata import read_metadata
from oarlock.typed.rows.source import RowSource, scan
from oarlock.typed.rows.stored import StoredRows
from oarlock.typed.runtime_state import RuntimeState
from oarlock.typed.tables import Field, TableField
from oarlock.typed.user_errors import describe, is_a


class _FailureRecorder(RuntimeState):
    """A `RuntimeState` that keeps the failure of an activation instead of logging it."""

    problem: Problem | None = None

    def migration_failed(self, version: int, error: BaseException) -> None:
        if is_a(error, CannotActivate, VersionNotActive):
            self.problem = Problem("activation_failed", describe(error, str))
        else:
            trace = describe(error, lambda _: "".join(traceback.format_exception(error)))
            self.problem = Problem("activation_failed", f"the activation raised {describe(error)}", traceback=trace)


def rehearse(cls: type[Machine], copy: Path, backup_version: int) -> Report:
    """Checks `cls` against the verified state file `copy`, which it changes. Raises StateOutOfSpace or lmdb.Error."""
    machine, report = TypedMachine(cls), Report(cls.__name__, backup_version, cls.version)
    machine.runtime = recorder = _FailureRecorder(cls)
    try:
        environment = Environment.open(copy, machine, read_ahead=True)
    except CannotApply as error:
        report.problems.append(Problem("incompatible", str(error)))
        return report
    with closing(environment), decimal.localcontext(cls._decimal_context):
        with environment.reader() as trees:
            report.restricted_tables = list(machine.restricted_tables(trees))
            before = _count_rows(cls, StoredRows(trees))
        report.activation_seconds = _activate(machine, environment)
        with environment.reader() as trees:
            if recorder.problem is not None:
                report.problems.append(recorder.problem)
            elif read_metadata(trees).version != cls.version:  # Only a failure before cluster version 3 is permanent.
                detail = f"the migration to version {backup_version} has already failed; use a higher `version`"
                report.problems.append(Problem("activation_failed", detail))
            else:
                rows = StoredRows(trees)
                report.tables = [TableRows(name, before[name], count) for name, count in _count_rows(cls, rows).items()]
                report.problems += _check_rows(cls, rows)
    return report


def _count_rows(cls: type[Machine], rows: StoredRows) -> dict[str, int]:
    return {name: rows.length(field.prefix) for name, field in cls._fields.items() if isinstance(field, TableField)}


def _activate(machine: TypedMachine, environment: Environment) -> float | None:
    """Acts as the leader of an updated cluster. Returns the activation's duration in seconds, if one is needed."""
    term, time_ms, wall_ms = environment.applied.term + 1, environment.applied.time_ms, int(time.time() * 1000)

    def apply(kind: EntryKind, data: bytes) -> None:
        job = environment.begin([Entry(environment.applied.index + 1, term, kind, time_ms, data)])
        while not job.run(1.0, time.monotonic):
            pass
        job.commit()

    if environment.cluster_version < machine.version:
        apply(EntryKind.VERSION, msgspec.msgpack.encode(machine.version))
    executor, started_at = machine.executor(term), time.monotonic()
    with environment.thread_reader() as reader:
        executor.settle(reader)
        if executor.due_ms(machine.class_version, own_work=False) == NEVER_MS:
            return None
        executed = executor.run(reader, Assignment((), time_ms, wall_ms, machine.class_version, own_work=False))
    for entry in executed.entries:
        apply(EntryKind.COMMANDS, encode_batch(Batch(wall_ms, tuple(entry.commands))))
    if executed.activation:
        apply(EntryKind.MACHINE, executed.activation)
    return round(time.monotonic() - started_at, 3)


def _check_rows(cls: type[Machine], source: RowSource) -> Iterator[Problem]:
    """Reads every row with a class's types, and compares the indexes with the rows. One row is in memory at a time.

    Yields at most one problem for each table, value and index.
    """
    for field in cls._fields.values():
        if problem := _check_field(field, source):
            yield problem
            continue
        for index in cls._indexes.values():
            if index.table.name == field.name and (problem := _check_index(index, source)):
                yield problem


def _check_field(field: Field, source: RowSource) -> Problem | None:
    count, example = 0, ""
    for row, data in scan(source, field.prefix):
        try:
            if isinstance(field, TableField):
                field.decode_key(row[len(field.prefix) :])
            field.codec.encode(field.codec.decode(data))  # A command also encodes the rows that it only reads.
        except BaseException as error:  # The codec runs user code, such as `__post_init__`.
            count += 1
            example = example or f"{_row_name(field, row)}: {describe(error, str)}"
    if not count:
        return None
    detail = f"commands cannot read {count:,} of the rows of {field.name}; the first is {example}"
    return Problem("unreadable_rows", detail, field.name)


def _check_index(index: IndexField, source: RowSource) -> Problem | None:
    table, entries = index.table, 0
    mismatch = Problem("index_mismatch", str(index.mismatch()), table.name)
    for row, data in scan(source, table.prefix):
        try:
            entry = index.entry(row, table.codec.decode(data))
        except BaseException as error:
            detail = f"the function of the index {index.name} fails for {_row_name(table, row)}: {describe(error)}"
            return Problem("index_mismatch", detail, table.name)
        if entry is not None:
            entries += 1
            if source.get(entry) is None:
                return mismatch
    return None if entries == source.length(index.prefix) else mismatch


def _row_name(field: Field, row: bytes) -> str:
    if not isinstance(field, TableField):
        return field.name
    return f"{field.name}[{key_codec.decode(row[len(field.prefix) :])!r}]"
