"""Defines transactions, checks them, and converts them to commands. This module performs no I/O.

The checks cover both branches of every nested transaction, because the outcome of the comparisons is not known yet.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from oarlock.kv import MAX_KEY_BYTES
from oarlock.kv.commands import DeleteRange, RangeCompare, RangePut, RangeStep, RangeTxn, Readable
from oarlock.kv.key_ranges import ONE_KEY
from oarlock.runtime.sharing.write_admission import RANGE_STEPS
from oarlock.service.auth import Caller
from oarlock.service.context import RequestContext
from oarlock.service.errors import invalid_argument
from oarlock.service.long_operations import STEP_ITEMS, Steps
from oarlock.service.reads.selections import RangeQuery
from oarlock.service.txn.duplicate_writes import check_single_writes
from oarlock.service.txn.formats import ExpiringPut, LogFormat


class WithPrevious(NamedTuple):
    """A put or a deletion that also returns the previous values of its keys, like etcd's `prev_kv`."""

    write: RangePut | DeleteRange


class TxnRequest(NamedTuple):
    compares: tuple[RangeCompare, ...]
    then: Sequence[TxnStep]
    otherwise: Sequence[TxnStep] = ()


type TxnStep = RangePut | DeleteRange | WithPrevious | RangeQuery | TxnRequest


@dataclass(slots=True)
class TxnPlan:
    """A validated transaction and its encoded command.

    The counts and `queries` include the operations of all branches, even those that will not run.
    """

    request: TxnRequest
    log_format: LogFormat
    payload: bytes = b""  # the encoded command, which is empty if the transaction needs no log entry
    steps: int = 0
    puts: int = 0
    new_leases: int = 0  # the puts with a TTL
    deletions: int = 0
    write_steps: int = 0  # the estimated cost of applying the command, in puts
    key: bytes = b""  # the first key that an operation names
    has_previous: bool = False
    queries: list[RangeQuery] = field(default_factory=list)

    @property
    def reads(self) -> bool:
        return self.has_previous or bool(self.queries)


def plan_transaction(request: TxnRequest, context: RequestContext, log_format: LogFormat) -> Steps[TxnPlan]:
    """Checks a transaction, and returns its plan.

    Raises a ServiceError if a key is too long or is written twice, or if the caller lacks a permission.
    """
    plan = TxnPlan(request, log_format)
    command = yield from _command(request, plan)
    usage = context.usage
    usage.key, usage.keys, usage.write_steps = plan.key, plan.puts + plan.deletions, plan.write_steps or 1
    if plan.puts and plan.puts + plan.deletions > 1:
        yield from check_single_writes(command)
    if context.caller.permissions is not None:
        yield from check_permissions(request, context.caller)
    # Only a command in the log can record an idempotency key or check a fencing token.
    if plan.puts or plan.deletions or context.idempotency_key or context.fence is not None:
        plan.payload = log_format.encode(command)
    return plan


def check_key_length(key: bytes) -> None:
    if len(key) > MAX_KEY_BYTES:
        message = f"a key can have at most {MAX_KEY_BYTES} bytes, but this key has {len(key)}"
        raise invalid_argument(message, "request_too_large")


def _command(request: TxnRequest, plan: TxnPlan) -> Steps[RangeTxn]:
    """Builds the command that is written to the log. The command omits the transaction's reads.

    The function also records the transaction's steps in `plan`.
    """
    for compare in request.compares:
        plan.write_steps += 1 if compare.end == ONE_KEY else RANGE_STEPS
    then = yield from _command_steps(request.then, plan)
    otherwise = (yield from _command_steps(request.otherwise, plan)) if request.otherwise else ()
    return RangeTxn(request.compares, then, otherwise)


def _command_steps(branch: Sequence[TxnStep], plan: TxnPlan) -> Steps[tuple[RangeStep, ...]]:
    steps: list[RangeStep] = []
    puts = 0
    for count, step in enumerate(branch, 1):
        if not count % STEP_ITEMS:
            yield
        if type(step) is WithPrevious:
            step, plan.has_previous = step.write, True
        if isinstance(step, RangePut):  # A failed `isinstance` is slow, so the most frequent step comes first.
            if len(step.key) > MAX_KEY_BYTES:
                check_key_length(step.key)
            if type(step) is ExpiringPut:
                plan.new_leases += 1
            puts += 1
            steps.append(step)
        elif isinstance(step, DeleteRange):
            plan.deletions += 1
            plan.write_steps += 1 if step.end == ONE_KEY else RANGE_STEPS
            steps.append(step)
        elif isinstance(step, RangeQuery):
            plan.queries.append(step)
            if step.revision is not None:
                steps.append(Readable(step.revision))
        else:
            assert isinstance(step, TxnRequest)
            yield
            plan.write_steps += 1
            steps.append((yield from _command(step, plan)))
            continue
        if not plan.key:
            plan.key = step.key
    plan.steps += len(branch)
    plan.puts += puts
    plan.write_steps += puts
    return tuple(steps)


def check_permissions(request: TxnRequest, caller: Caller) -> Steps[None]:
    for count, compare in enumerate(request.compares, 1):
        if not count % STEP_ITEMS:
            yield
        caller.check_read_range(compare.key, compare.end)
    for count, step in enumerate((*request.then, *request.otherwise), 1):
        if not count % STEP_ITEMS:
            yield
        if isinstance(step, TxnRequest):
            yield
            yield from check_permissions(step, caller)
        elif isinstance(step, RangeQuery):
            caller.check_read_range(step.key, step.end)
        elif isinstance(step, WithPrevious):
            caller.check_write_range(*range_of(step.write))
            caller.check_read_range(*range_of(step.write))
        else:
            caller.check_write_range(*range_of(step))


def range_of(write: RangePut | DeleteRange) -> tuple[bytes, bytes]:
    return write.key, write.end if isinstance(write, DeleteRange) else ONE_KEY
