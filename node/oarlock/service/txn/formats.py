"""Encodes a transaction for the log, in the format of the API that received it. This module performs no I/O.

`/v1` must keep writing `Txn` commands, byte for byte. Clusters of version 2 can apply no other transaction, and a retry
with an idempotency key is recognized by the hash of its command. See safety rule 34 (mixed versions).
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from oarlock.kv.commands import (
    Compare,
    DeleteKeys,
    DeleteRange,
    PutKey,
    RangePut,
    RangeStep,
    RangeTxn,
    SeeKey,
    Txn,
    decode_operation,
    encode,
)
from oarlock.kv.key_ranges import ONE_KEY


class ExpiringPut(RangePut, frozen=True, array_like=True, tag=0, gc=False):
    """A put of `/v1` whose key gets a lease of its own. It is logged as a PutKey, after `with_new_leases`."""

    ttl_ms: int = 0


def with_new_leases(payload: bytes, new_lease_id: Callable[[], int]) -> bytes:
    """Gives each put with a TTL in an encoded Txn a lease ID. Without the IDs, all attempts have the same bytes."""

    def fill(txn: Txn) -> Txn:
        return Txn(txn.compares, tuple(map(fill_step, txn.then)), tuple(map(fill_step, txn.otherwise)))

    def fill_step(step: PutKey | DeleteKeys | SeeKey | Txn) -> PutKey | DeleteKeys | SeeKey | Txn:
        if isinstance(step, PutKey) and step.ttl_ms:
            return PutKey(step.key, step.value, new_lease_id(), step.ttl_ms)
        return fill(step) if isinstance(step, Txn) else step

    command = decode_operation(payload)
    assert isinstance(command, Txn)
    return encode(fill(command))


class LogFormat(NamedTuple):
    encode: Callable[[RangeTxn], bytes]
    signed_leases: bool  # True if the command compares lease IDs as signed numbers


def _prefix_command(command: RangeTxn) -> Txn:
    compares = [
        Compare(compare.key, compare.target, compare.operator, compare.operand, prefix=compare.end != ONE_KEY)
        for compare in command.compares
    ]
    return Txn(tuple(compares), _prefix_steps(command.then), _prefix_steps(command.otherwise))


def _prefix_steps(branch: Sequence[RangeStep]) -> tuple[PutKey | DeleteKeys | Txn, ...]:
    steps: list[PutKey | DeleteKeys | Txn] = []
    for step in branch:
        match step:
            case ExpiringPut():
                steps.append(PutKey(step.key, step.value, ttl_ms=step.ttl_ms))
            case RangePut(keep_value=False, keep_lease=False):
                steps.append(PutKey(step.key, step.value, step.lease))
            case DeleteRange():
                deletion = DeleteKeys(step.key, prefix=step.end != ONE_KEY)
                assert deletion.end == step.end, "a Txn command can delete only a key or a prefix"
                steps.append(deletion)
            case RangeTxn():
                steps.append(_prefix_command(step))
            case _:
                raise AssertionError(f"a Txn command cannot express this {type(step).__name__}")
    return tuple(steps)


RANGE_FORMAT: Final = LogFormat(encode, signed_leases=True)
"""The format of etcd's API, which requires cluster version 4."""

PREFIX_FORMAT: Final = LogFormat(lambda command: encode(_prefix_command(command)), signed_leases=False)
"""The format of `/v1`, in which every range must be one key or one prefix."""
