"""Runs one command against a view of the rows, and returns its result and its changes without applying them.

* If a command raises any exception, its changes are discarded. Only a storage error propagates.
* Each command gets a new instance of the class, so it cannot see anything that an earlier command left in memory.
"""

import decimal
from collections.abc import Callable
from typing import Any

from msgspec import Struct

from oarlock.base.event_logging import log
from oarlock.codec import InvalidArguments
from oarlock.codec.evolution.assignments import Assignments
from oarlock.codec.legacy.encoding import pack
from oarlock.errors import NotYet, Rejected
from oarlock.machine.command import Status
from oarlock.typed.calls import Call
from oarlock.typed.command_context import Context
from oarlock.typed.errors import CannotStore, IndexMismatch, NotReplicated, VersionNotActive
from oarlock.typed.indexes.index import IndexBuffer
from oarlock.typed.indexes.partial_reads import MissedChange
from oarlock.typed.log_entries import encode_failure
from oarlock.typed.rows.buffer import ABSENT, Rows
from oarlock.typed.rows.source import Changes, RowSource, table_of
from oarlock.typed.runtime_state import KEPT_RESULT_BYTES
from oarlock.typed.timers import TimerBuffer
from oarlock.typed.user_errors import is_a, plain_rejection
from oarlock.typed.versions.active_form import ActiveForm
from oarlock.typed.versions.active_version import ActiveVersion


class Outcome(Struct, frozen=True):
    """The result and the changes of one command. `error` is the exception that the command raised, if any."""

    status: Status
    body: bytes
    changes: Changes
    error: BaseException | None = None


def invoke(
    active: ActiveVersion, source: RowSource, call: Call, arguments: bytes, context: Context, *, keyed: bool
) -> Outcome:
    """Runs a command. It runs twice if it has used rows with a generated field that the active version lacks.

    Such a field is not stored. The second run shows whether the command depends on it (see
    `codec/evolution/generated.py`).
    """
    first = ActiveForm(active)
    outcome = _invoke_once(first, source, call, arguments, context, keyed=keyed)
    if not first.generated or outcome.error is not None or all(part.is_default for part in first.generated):
        return outcome
    assignments = Assignments(first.generated)
    second = ActiveForm(active, assignments)
    context._rewind()
    repeated = _invoke_once(second, source, call, arguments, context, keyed=keyed)
    # The runs also differ if the command is random or returns a whole row, so its code must name the field too.
    used = active.used_names(call) if repeated != outcome else ()
    assigned = assignments.among(second.generated)
    for part, again in zip(first.generated, second.generated, strict=False):
        if part.was_assigned(again) or part.name in assigned or (part.name in used and not part.is_default):
            error = active.not_active_error(f"the command uses the field {part.name}, which is new")
            return failure(error, context.index)
    return repeated


def _invoke_once(
    form: ActiveForm, source: RowSource, call: Call, arguments: bytes, context: Context, *, keyed: bool
) -> Outcome:
    rows = Rows(source, writable=True)
    try:
        with decimal.localcontext(form.active.cls._decimal_context):
            body, changes = _run(form, rows, call, arguments, context)
        if keyed and len(body) > KEPT_RESULT_BYTES:
            reason = f"the result of a command with an idempotency key can have at most {KEPT_RESULT_BYTES >> 10} KiB"
            raise Rejected(reason, code="result_too_large")
        outcome = Outcome(Status.OK, body, changes)
    except BaseException as error:
        outcome = failure(error, context.index)
    rows.on_assign = rows.on_reuse = None  # This ends a reference cycle.
    if rows.failure is not None:
        raise rows.failure
    return outcome


def failure(error: BaseException, index: int) -> Outcome:
    if type(error) is VersionNotActive:
        return Outcome(Status.UNKNOWN_COMMAND, encode_failure(error.code, error.message, index), [], error)
    if is_a(error, Rejected):
        status = Status.NOT_YET if is_a(error, NotYet) else Status.REJECTED
        rejection = plain_rejection(error)
        return Outcome(status, encode_failure(rejection.code, rejection.message, index), [], error)
    description = f"ValueError ({error})" if type(error) is CannotStore else type(error).__name__
    if type(error) in (MissedChange, IndexMismatch):
        description = f"RuntimeError ({error})"
    elif type(error) is NotReplicated:
        description = f"TypeError ({error})"
    return Outcome(Status.FAILED, encode_failure("machine_error", description, index), [], error)


def allow_timers(context: Context, rows: Rows, form: ActiveForm) -> None:
    context._scheduler = TimerBuffer(rows, form, context)


def _run(form: ActiveForm, rows: Rows, call: Call, encoded: bytes, context: Context) -> tuple[bytes, Changes]:
    active, signature = form.active, call.signature
    try:
        arguments = signature.decode(encoded)
    except InvalidArguments as error:
        if active.is_older:
            raise VersionNotActive(
                f"the leader runs a newer version of the class, which rejects the arguments: {error}"
            ) from None
        raise Rejected(f"invalid arguments for {call.name}: {error}", code="invalid_argument") from None
    if call.name not in active.unrestricted:
        form.arguments(call, arguments)
    allow_timers(context, rows, form)
    state = active.instance(rows, context)
    indexes = state._index_buffer
    try:
        if form.assignments is None:
            result = signature.run(state, arguments)
        else:
            rows.on_decode = form.assignments.decoded
            form.assignments.decoded(arguments)
            with form.assignments.observing_constructors():
                result = signature.run(state, arguments)
    except Exception:  # A rejection can also result from a wrong read.
        _verify_index_reads(active, call, indexes)
        raise
    _verify_index_reads(active, call, indexes)
    try:
        body, changes = signature.encode_result(result), rows.changes()
    except ValueError as error:
        if not active.converts:
            raise CannotStore(str(error)) from error
        body, changes = _convert_and_encode(active, rows, call, result, error)
    if active.row_forms:
        changes = form.changes(rows, changes)
    if indexes is not None:
        changes += indexes.finish(changes)
    return body, changes


def _verify_index_reads(active: ActiveVersion, call: Call, indexes: IndexBuffer | None) -> None:
    if indexes is None or not indexes.partial_reads:
        return
    if call.name not in active.partially_checked:
        active.partially_checked.add(call.name)
        effect = "index reads can miss a change in place; assign each row directly after changing it"
        log.warning("index_checks_limited", command=call.name, effect=effect)
    indexes.verify_reads()


def _convert_and_encode(
    active: ActiveVersion, rows: Rows, call: Call, result: Any, error: ValueError
) -> tuple[bytes, Changes]:
    """Converts a command's result and row values to their declared types, as release 0.2.0 did, and encodes them.

    For example, a tuple becomes a list if a list is declared.
    """
    signature = call.signature
    try:
        for key, cell in rows.cells.items():
            field = active.cls._fields.get(table_of(key)[:-1].decode())
            if field is not None and cell.value is not ABSENT:
                cell.value = _as_declared(cell.value, field.codec.encode, field.codec.decode)
        result = _as_declared(result, signature.encode_result, signature.decode_result)
        encoded = signature.encode_result(result), rows.changes()
    except TypeError, ValueError, OverflowError:
        raise CannotStore(str(error)) from error
    if call.name not in active.converted:
        active.converted.add(call.name)
        effect = "the value was converted to its declared type; once you increase `version`, the command will fail"
        log.warning("value_converted", command=call.name, why=str(error), effect=effect)
    return encoded


def _as_declared(value: Any, encode: Callable[[Any], bytes], decode: Callable[[bytes], Any]) -> Any:
    try:
        encode(value)
    except ValueError:
        return decode(pack(value))
    return value
