"""Encodes a call to a command for the leader, and converts the command's result to a return value or an exception."""

from collections.abc import Callable, Mapping
from hashlib import blake2b
from typing import Any

from oarlock.cluster.remedies import IDEMPOTENCY_FULL
from oarlock.errors import Error, MachineError, NotYet, Rejected
from oarlock.machine.command import Result, Status
from oarlock.typed import calls
from oarlock.typed.calls import Call
from oarlock.typed.definition import Machine
from oarlock.typed.errors import VersionNotActive
from oarlock.typed.log_entries import CommandEntry, SubmittedCall, Wait, decode_failure, decode_not_yet, encode
from oarlock.typed.user_errors import contained_exits, valid_code

SEE_LOG = "; see the leader's log"


def call_of(machine: type[Machine], command: Callable[..., Any]) -> Call:
    """Returns the `Call` that describes a method.

    Raises TypeError if `command` is not a command of the class `machine`.
    """
    return calls.call_of(machine._commands, command, f"a @command of {machine.__name__}")


def query_of(machine: type[Machine], query: Callable[..., Any]) -> Call:
    """Returns the `Call` that describes a method. Raises TypeError if the method is not a query of `machine`."""
    return calls.call_of(machine._queries, query, f"a @query of {machine.__name__}")


def bound_arguments(call: Call, arguments: tuple[Any, ...], named: Mapping[str, Any]) -> dict[str, Any]:
    """Validates the arguments of a Python call on a member's event loop. Raises TypeError if they do not match."""
    with contained_exits:
        return call.signature.bind(arguments, named)


def submitted_call(call: Call, arguments: dict[str, Any] | bytes, *, keyed: bool, wait: Wait | None = None) -> bytes:
    """Encodes a call for the leader to execute. `arguments` may be encoded already.

    Raises InvalidArguments if an argument cannot be encoded.
    """
    data = arguments if isinstance(arguments, bytes) else call.signature.encode(arguments)
    return encode(SubmittedCall(call.name, data, keyed, wait))


def fingerprint_of(call: Call, arguments: dict[str, Any]) -> bytes:
    """Returns a hash of the call, which is stored with its idempotency key in order to recognize a retry.

    All releases compute the same hash, so a retry is recognized even after an upgrade.
    """
    return blake2b(
        encode(CommandEntry(call.name, call.signature.fingerprint(arguments), keyed=True)), digest_size=16
    ).digest()


def value_of(call: Call, result: Result) -> Any:
    """Returns the command's return value. Raises Error or one of its subclasses if the command did not succeed."""
    if result.status == Status.OK:
        with contained_exits:
            return call.signature.decode_result(result.body)
    if (error := machine_error(call, result)) is not None:
        raise error
    if result.status == Status.KEY_EXPIRED:
        reason = "the idempotency key is too old to be checked, so it is unknown whether its command was applied"
        raise Error(reason, code="idempotency_expired", outcome="unknown", status=409)
    if result.status == Status.KEY_REUSED:
        reason = "the idempotency key was already used for a different command or different arguments; use a new key"
        raise Error(reason, code="idempotency_key_reused", status=422)
    if result.status == Status.KEYS_FULL:
        raise Error(IDEMPOTENCY_FULL, code="idempotency_full", retryable=True, status=429)
    raise Error("the state machine does not accept this command", code="invalid_argument", status=400)


def not_yet_error(result: Result) -> NotYet:
    failure = decode_not_yet(result.body)
    return NotYet(failure.message, retry_after=failure.retry_after_ms / 1000 or None)


def machine_error(call: Call, result: Result) -> Error | None:
    """Converts a failed command's result to an exception, if its status is specific to custom state machines.

    Returns None for any other status.
    """
    if result.status == Status.NO_VERSION:
        return VersionNotActive("the state machine is still starting; retry shortly")
    if result.status == Status.UNKNOWN_COMMAND and not result.body:
        reason = f"the active version of the class, or the leader's version, has no command {call.name}"
        return VersionNotActive(f"{reason}; retry when every member runs the same version")
    if result.status not in (Status.REJECTED, Status.FAILED, Status.UNKNOWN_COMMAND, Status.NOT_YET, Status.TIMED_OUT):
        return None
    failure = decode_failure(result.body)
    match result.status:
        case Status.REJECTED:
            return Rejected(failure.message, code=valid_code(failure.code))
        case Status.NOT_YET:
            return not_yet_error(result)
        case Status.UNKNOWN_COMMAND:
            return VersionNotActive(failure.message, failure.code)
        case Status.TIMED_OUT:
            return MachineError(failure.message, code=failure.code)
    reason = f"the command {call.name} raised {failure.message} and changed nothing"
    return MachineError(f"{reason}{SEE_LOG} (index {failure.index})")
