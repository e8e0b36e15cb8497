"""Executes the calls that were logged before cluster version 3, within one write transaction. Each command is atomic.

Invariants:
* If a command raises any exception, it changes nothing, and the next command is still applied. Only a storage error may
  stop the member.
* A result must be identical on every member. It therefore contains no traceback. The only exception text that it may
  contain is the message of `Rejected`. Results are kept in idempotency records, so the messages in results must also be
  identical across releases. The messages of all exceptions that a command can catch must be identical too, because the
  command may put the exception's message into its result.
* Each command gets a new instance of the class, so it cannot see anything that an earlier command left in memory.
"""

from collections.abc import Iterator
from typing import Any

import msgspec

from oarlock.base.event_logging import log
from oarlock.codec import InvalidArguments
from oarlock.codec.legacy.encoding import pack
from oarlock.codec.legacy.fallback import encode_legacy_if_lossless
from oarlock.codec.legacy.schema import parameters
from oarlock.errors import Rejected
from oarlock.machine.command import Result, Status
from oarlock.machine.interface import ApplyContext
from oarlock.typed import metadata
from oarlock.typed.calls import Call
from oarlock.typed.definition import Machine
from oarlock.typed.legacy.context import LegacyContext
from oarlock.typed.legacy.migration import run_migration
from oarlock.typed.legacy.recursion_limit import with_equal_frames
from oarlock.typed.log_entries import UNDECODABLE, CommandEntry, VersionEntry, decode_command_entry, encode_failure
from oarlock.typed.metadata import WritableState
from oarlock.typed.rows.buffer import Rows
from oarlock.typed.rows.source import Changes
from oarlock.typed.runtime_state import KEPT_RESULT_BYTES, RuntimeState
from oarlock.typed.user_errors import is_a, text_attribute
from oarlock.typed.versions.compatibility import check_version


class LegacySession:
    def __init__(self, machine: RuntimeState, state: WritableState) -> None:
        self._machine, self._state = machine, state
        self._schema: dict[str, str] | None = None  # It is read when the first call needs it.
        self._buffer: Rows  # the rows of the current call or migration

    def apply(self, payload: bytes, context: ApplyContext) -> Result:
        try:
            entry = decode_command_entry(payload)
        except UNDECODABLE:
            return Result(Status.INVALID, self._state.revision)
        if not self._state.version:
            return Result(Status.NO_VERSION, self._state.revision)
        if self._schema is None:
            self._schema = metadata.read_schema(self._state.trees)
        machine, call = self._machine, self._machine.cls._legacy_declarations.commands.get(entry.name)
        if call is None or call.since > self._state.version or (self._schema and entry.name not in self._schema):
            return Result(Status.UNKNOWN_COMMAND, self._state.revision)
        self._state.commands += 1
        index = self._state.commands
        if entry.name in machine.times:
            machine.times[entry.name].count += 1
        if index in machine.skip:
            # This message is stored in the command's result, so its wording must stay as in release 0.2.0.
            body = encode_failure("machine_error", "nothing, as it was skipped,", index)
            return Result(Status.FAILED, self._state.revision, body)
        started_at = machine.clock()
        machine.running_legacy_call = (entry.name, index, started_at)
        try:
            return self._execute(call, entry, context, index)
        finally:
            machine.running_legacy_call = None
            machine.record_time(entry.name, index, machine.clock() - started_at)

    def _execute(self, call: Call, entry: CommandEntry, context: ApplyContext, index: int) -> Result:
        try:
            try:
                body, changes = with_equal_frames(self._call, call, entry, context, index)
            except KeyboardInterrupt:
                # Ctrl-C must not change the result, so the command runs again. If the command itself raised
                # KeyboardInterrupt, the second run raises it too, and the command fails.
                body, changes = with_equal_frames(self._call, call, entry, context, index)
        except BaseException as error:
            return self._failure_result(entry.name, index, error)
        if self._buffer.failure is not None:
            raise self._buffer.failure
        self._write(changes)
        return Result(Status.OK, self._state.revision, body)

    def _call(self, call: Call, entry: CommandEntry, context: ApplyContext, index: int) -> tuple[bytes, Changes]:
        state, signature = self._new_instance(index, context, self._state.version), call.signature
        self._buffer.is_legacy_class = self._state.version == self._machine.cls.version
        legacy, result = signature.legacy, None
        try:
            arguments: Any = (legacy or signature).decode(self._declared_arguments(entry))
        except (msgspec.DecodeError, UnicodeDecodeError, InvalidArguments) as error:
            raise Rejected(str(error), code="invalid_argument") from None
        if legacy is not None:
            result = legacy.run(state, arguments)
            body = pack(result)
            legacy.decode_result(body)
            msgspec.json.encode(result)  # The HTTP API must be able to return the result.
        else:  # A newer version of the class uses a type that release 0.2.0 does not support.
            body = encode_legacy_if_lossless(
                signature.run(state, arguments), signature.encode_result, signature.decode_result
            )
        if entry.keyed and len(body) > KEPT_RESULT_BYTES:
            # This message is stored in the command's result, so its wording must stay as in release 0.2.0.
            reason = f"a result that is kept for its Idempotency-Key has at most {KEPT_RESULT_BYTES >> 10} KiB"
            raise Rejected(reason, code="result_too_large")
        return body, self._buffer.changes()

    def _declared_arguments(self, entry: CommandEntry) -> bytes:
        """Returns the call's encoded arguments. Omits any argument that the active class version does not declare."""
        schema = (self._schema or {}).get(entry.name)
        if schema is None or self._state.version == self._machine.cls.version:
            return entry.arguments
        arguments = msgspec.msgpack.decode(entry.arguments)
        declared = parameters(schema)
        if not isinstance(arguments, dict) or arguments.keys() <= declared:
            return entry.arguments
        return pack({name: value for name, value in arguments.items() if name in declared})

    def _write(self, changes: Changes) -> None:
        for key, _, value in changes:
            self._state.rows.write(key, value)
        self._state.revision += bool(changes)

    def _failure_result(self, name: str, index: int, error: BaseException) -> Result:
        if self._buffer.failure is not None:
            raise self._buffer.failure
        if is_a(error, Rejected):
            # A missing message is not replaced with `str(error)`, which may differ between members.
            code, message = text_attribute(error, "code"), text_attribute(error, "message")
            return Result(Status.REJECTED, self._state.revision, encode_failure(code, message, index))
        self._machine.failed(name, index, error)
        return Result(Status.FAILED, self._state.revision, encode_failure("machine_error", type(error).__name__, index))

    def _new_instance(self, index: int, context: ApplyContext, version: int) -> Machine:
        seed = f"{index} {context.term}.{context.index} {context.wall_ms}"
        self._buffer = Rows(self._state.rows, writable=True, legacy=True)
        inputs = LegacyContext(index, context.time_ms / 1000, context.wall_ms / 1000, version, seed)
        return self._machine.cls._at(self._buffer, inputs)

    def upgrade(self, entry: VersionEntry, context: ApplyContext) -> Iterator[None]:
        """Activates a version of the class. If its migration fails, the rows and the active version do not change."""
        if entry.version <= max(self._state.version, self._state.failed):
            return
        check_version(self._machine.cls, entry.version, entry.schema)
        if self._state.version:
            self._state.commands += 1
            index, changes = self._state.commands, None
            steps = run_migration(
                lambda: self._new_instance(index, context, entry.version), self._state.version, entry.version
            )
            while changes is None:
                try:
                    changes = next(steps)
                except BaseException as error:
                    if self._buffer.failure is not None:
                        raise self._buffer.failure from None
                    self._machine.migration_failed(entry.version, error)
                    self._state.failed = entry.version
                    return
                if changes is None:
                    yield
            self._write(changes)
        self._state.version, self._schema = entry.version, dict(entry.schema)
        metadata.write_schema(self._state.trees, entry.schema)
        log.info("class_version_raised", machine=self._machine.cls.__name__, version=entry.version)
