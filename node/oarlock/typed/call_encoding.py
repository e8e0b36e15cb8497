"""From a method of the class to a command in the log, and from its result back to a value or an exception."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from oarlock.errors import Error, MachineError, Rejected
from oarlock.machine.command import Result, Status
from oarlock.typed.definition import Call, Machine
from oarlock.typed.log_entries import CommandEntry, decode_failure, encode


def call_of(machine: type[Machine], command: Callable[..., Any]) -> Call:
    """Raises TypeError for what is no command of this class."""
    call = machine._commands.get(getattr(command, "__name__", ""))
    if call is None:
        raise TypeError(f"{command!r} is no @command of {machine.__name__}")
    return call


def payload_of(call: Call, arguments: tuple[Any, ...], named: dict[str, Any], *, keyed: bool = False) -> bytes:
    """Raises TypeError for arguments that do not fit."""
    return encode(CommandEntry(call.name, call.bind(*arguments, **named), keyed))


def value_of(call: Call, result: Result) -> Any:
    """Raises Error, and its kinds, for a command that changed nothing."""
    if result.status == Status.OK:
        return call.decode_result(result.body)
    if result.status == Status.REJECTED:
        said = decode_failure(result.body)
        raise Rejected(said.message, code=said.code)
    if result.status == Status.FAILED:
        said = decode_failure(result.body)
        raise MachineError(f"{call.name} raised {said.message} and changed nothing; the log says where ({said.index})")
    if result.status == Status.UNKNOWN_COMMAND:
        why = f"every member must run version {call.since} before {call.name} can be used"
        raise Error(why, code="version_not_in_force", retryable=True, status=503)
    if result.status == Status.NO_VERSION:
        raise Error("the machine is starting", code="version_not_in_force", retryable=True, status=503)
    if result.status == Status.KEY_EXPIRED:
        why = "the key is older than what is remembered: whether its command was applied is not known"
        raise Error(why, code="idempotency_expired", outcome="unknown", status=409)
    if result.status == Status.KEY_REUSED:
        raise Error("the key was used for another command", code="idempotency_key_reused", status=422)
    if result.status == Status.KEYS_FULL:
        why = "too many keys are remembered: try again in some seconds"
        raise Error(why, code="idempotency_full", retryable=True, status=429)
    raise Error("the machine does not accept this command", code="invalid_argument", status=400)
