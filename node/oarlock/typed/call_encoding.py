"""Encodes a call to a command for the log, and converts the command's result to a return value or an exception."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from oarlock.errors import Error, MachineError, Rejected
from oarlock.machine.command import Result, Status
from oarlock.typed.definition import Call, Machine
from oarlock.typed.log_entries import CommandEntry, decode_failure, encode


def call_of(machine: type[Machine], command: Callable[..., Any]) -> Call:
    """Returns the `Call` that describes a method. Raises TypeError if the method is not a command of `machine`."""
    call = machine._commands.get(getattr(command, "__name__", ""))
    if call is None:
        raise TypeError(f"{command!r} is not a @command of {machine.__name__}")
    return call


def payload_of(call: Call, arguments: tuple[Any, ...], named: dict[str, Any], *, keyed: bool = False) -> bytes:
    """Returns the payload for the log. Raises TypeError if the arguments do not match the parameters."""
    return encode(CommandEntry(call.name, call.bind(*arguments, **named), keyed))


def value_of(call: Call, result: Result) -> Any:
    """Returns the command's return value. Raises Error or one of its subclasses if the command did not succeed."""
    if result.status == Status.OK:
        return call.decode_result(result.body)
    if result.status == Status.REJECTED:
        said = decode_failure(result.body)
        raise Rejected(said.message, code=said.code)
    if result.status == Status.FAILED:
        said = decode_failure(result.body)
        raise MachineError(
            f"{call.name} raised {said.message} and changed nothing; see the members' logs (index {said.index})"
        )
    if result.status == Status.UNKNOWN_COMMAND:
        why = f"every member must run version {call.since} before {call.name} can be used"
        raise Error(why, code="version_not_in_force", retryable=True, status=503)
    if result.status == Status.NO_VERSION:
        why = "the state machine is still starting; retry shortly"
        raise Error(why, code="version_not_in_force", retryable=True, status=503)
    if result.status == Status.KEY_EXPIRED:
        why = "the idempotency key is too old to be checked, so it is unknown whether its command was applied"
        raise Error(why, code="idempotency_expired", outcome="unknown", status=409)
    if result.status == Status.KEY_REUSED:
        why = "the idempotency key was already used for a different command or different arguments; use a new key"
        raise Error(why, code="idempotency_key_reused", status=422)
    if result.status == Status.KEYS_FULL:
        why = "the cluster has reached its limit of idempotency keys; retry in a few seconds"
        raise Error(why, code="idempotency_full", retryable=True, status=429)
    raise Error("the state machine does not accept this command", code="invalid_argument", status=400)
