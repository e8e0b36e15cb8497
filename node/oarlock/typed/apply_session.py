"""Applies the commands of a custom state machine within one write transaction. Each command is atomic.

Invariants:
* If a command raises any exception, it changes nothing, and the next command is still applied. Only a storage error may
  stop the member.
* A result must be identical on every member. It therefore contains no traceback, and no exception text except the
  message of `Rejected`. Results are kept in idempotency records, so the messages in results must also be identical
  across releases. The same applies to any exception that a command can catch, because the command may put the
  exception's message into its result.
* Each command gets a new instance of the class, so it cannot see anything that an earlier command left in memory.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, suppress
from typing import Any, Protocol

import msgspec

from oarlock.errors import Rejected
from oarlock.event_logging import log
from oarlock.machine.command import Result, Status
from oarlock.machine.interface import ApplyContext, Trees
from oarlock.typed import metadata
from oarlock.typed.command_context import Context
from oarlock.typed.definition import Call, Machine
from oarlock.typed.log_entries import CommandEntry, CommandFailure, decode_command_entry, decode_version_entry, encode
from oarlock.typed.metadata import TypedMetadata
from oarlock.typed.migration import migrated
from oarlock.typed.recursion_limit import with_equal_frames
from oarlock.typed.row_buffer import DIGEST_BYTES, Changes, Rows, add_digests
from oarlock.typed.schema import parameters
from oarlock.typed.value_codec import pack

KEPT_RESULT_BYTES = 64 << 10
MESSAGE_CHARACTERS = 2000
SLOW_SECONDS = 0.1


class SessionOwner(Protocol):
    """The state machine that a session belongs to."""

    @property
    def cls(self) -> type[Machine]: ...
    @property
    def name(self) -> str: ...
    @property
    def skip(self) -> frozenset[int]: ...
    def failed(self, command: str, index: int, error: BaseException) -> None: ...
    def check_version(self, version: int, schema: Mapping[str, str]) -> None: ...
    def timed(self, name: str, index: int) -> AbstractContextManager[None]: ...


class TypedSession:
    """Implements `oarlock.machine.interface.Session` for a subclass of `Machine`."""

    def __init__(self, machine: SessionOwner, trees: Trees) -> None:
        self._machine, self._trees = machine, trees
        before = metadata.read_metadata(trees)
        self._revision, self._commands = before.revision, before.commands
        self._version, self._failed = before.version, before.failed
        self._digest = int.from_bytes(before.digest, "big")
        self._lengths: dict[bytes, int] = {}
        self._schema = metadata.read_schema(trees)
        self._rows = Rows(trees, trees.named[metadata.ROWS], writable=True)

    def apply(self, payload: bytes, context: ApplyContext) -> Result:
        try:
            called = decode_command_entry(payload)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            return Result(Status.INVALID, self._revision)
        if not self._version:
            return Result(Status.NO_VERSION, self._revision)
        call = self._machine.cls._commands.get(called.name)
        if call is None or call.since > self._version or (self._schema and called.name not in self._schema):
            return Result(Status.UNKNOWN_COMMAND, self._revision)
        self._commands += 1
        index = self._commands
        if index in self._machine.skip:
            return self._refused(Status.FAILED, "machine_error", "nothing, as it was skipped,", index)
        with self._machine.timed(called.name, index):
            try:
                try:
                    body, changes = with_equal_frames(self._call, call, called, context, index)
                except KeyboardInterrupt:
                    # Ctrl-C must not change the result, so the command runs again. If the command itself raised
                    # KeyboardInterrupt, the second run raises it too, and the command fails.
                    body, changes = with_equal_frames(self._call, call, called, context, index)
            except BaseException as error:
                return self._raised(called.name, index, error)
            if self._rows.failure is not None:
                raise self._rows.failure
            if changes:
                self._write(changes)
            return Result(Status.OK, self._revision, body)

    def _call(self, call: Call, called: CommandEntry, context: ApplyContext, index: int) -> tuple[bytes, Changes]:
        self._rows.forget()
        try:
            arguments = call.decode(self._known(called))
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise Rejected(str(error), code="invalid_argument") from None
        result = call.run(self._state(index, context, self._version), arguments)
        body = pack(result)
        call.decode_result(body)
        msgspec.json.encode(result)  # The HTTP API must be able to return the result.
        if called.keyed and len(body) > KEPT_RESULT_BYTES:
            why = f"a result that is kept for its Idempotency-Key has at most {KEPT_RESULT_BYTES >> 10} KiB"
            raise Rejected(why, code="result_too_large")
        return body, self._rows.changes()

    def _known(self, called: CommandEntry) -> bytes:
        """Returns the encoded arguments. An argument is omitted if the active version of the class does not take it."""
        schema = self._schema.get(called.name)
        if schema is None or self._version == self._machine.cls.version:
            return called.arguments
        given = msgspec.msgpack.decode(called.arguments)
        known = parameters(schema)
        if not isinstance(given, dict) or given.keys() <= known:
            return called.arguments
        return pack({name: value for name, value in given.items() if name in known})

    def _write(self, changes: Changes) -> None:
        self._digest = add_digests(self._digest, self._rows.write(changes))
        for table, grown in self._rows.take_grown().items():
            self._lengths[table] = self._length(table) + grown
        self._rows.forget()
        self._revision += 1

    def _raised(self, name: str, index: int, error: BaseException) -> Result:
        if self._rows.failure is not None:
            raise self._rows.failure
        if isinstance(error, Rejected):
            code = error.code if isinstance(error.code, str) else "rejected"
            return self._refused(Status.REJECTED, code, error.message, index)
        with suppress(BaseException):  # Even formatting the exception for the log may fail.
            self._machine.failed(name, index, error)
        return self._refused(Status.FAILED, "machine_error", type(error).__name__, index)

    def _refused(self, status: Status, code: str, message: Any, index: int) -> Result:
        text = message[:MESSAGE_CHARACTERS] if isinstance(message, str) else ""
        rejection = CommandFailure(
            code.encode(errors="replace").decode(), text.encode(errors="replace").decode(), index
        )
        return Result(status, self._revision, encode(rejection))

    def _state(self, index: int, context: ApplyContext, version: int) -> Machine:
        seed = f"{index} {context.term}.{context.index} {context.wall_ms}"
        state = self._machine.cls._at(self._rows, self._length)
        state.__dict__["context"] = Context(index, context.time_ms / 1000, context.wall_ms / 1000, version, seed)
        return state

    def _length(self, table: bytes) -> int:
        length = self._lengths.get(table)
        return length if length is not None else metadata.read_length(self._trees, table)

    def upgrade(self, data: bytes, context: ApplyContext) -> Iterator[None]:
        """Activates a version of the class. If its migration fails, the rows and the active version do not change.

        Raises CannotApply, before it changes anything, if this member's class is older or has an incompatible schema.
        """
        raised = decode_version_entry(data)
        if raised.version <= max(self._version, self._failed):
            return
        self._machine.check_version(raised.version, raised.schema)
        if self._version:
            self._commands += 1
            index, changes = self._commands, None
            steps = migrated(
                lambda: self._state(index, context, raised.version), self._rows, self._version, raised.version
            )
            while changes is None:
                try:
                    changes = next(steps)
                except BaseException as error:
                    if self._rows.failure is not None:
                        raise self._rows.failure from None
                    with suppress(BaseException):
                        log.error("migration_failed", version=raised.version, exc_info=error)
                    self._rows.forget()
                    self._failed = raised.version
                    return
                if changes is None:
                    yield
            if changes:
                self._write(changes)
        self._version, self._schema = raised.version, dict(raised.schema)
        metadata.write_schema(self._trees, raised.schema)
        log.info("class_version_raised", machine=self._machine.name, version=raised.version)

    def finish(self) -> None:
        for table, length in self._lengths.items():
            metadata.write_length(self._trees, table, length)
        digest = self._digest.to_bytes(DIGEST_BYTES, "big")
        metadata.write_metadata(
            self._trees, TypedMetadata(self._revision, self._commands, self._version, self._failed, digest)
        )
