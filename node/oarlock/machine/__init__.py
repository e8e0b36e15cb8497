"""Defines the interface of a replicated state machine, and the LMDB environment that stores its state.

`oarlock.kv` and `oarlock.typed` implement `StateMachine`. `Environment` owns the one file that holds a member's entire
state, so a copy of that file is a snapshot. `Environment.begin` returns an `ApplyJob`, which checks each command's
token and idempotency key, and passes the command to the state machine's `Session`. Every state machine therefore gets
authentication and idempotent retries without implementing them. Reads use `Environment.reader`. This package never
syncs the live state file, because the log and the runtime's checkpoints make the state durable.

Invariants:
* The same entries produce the same state on every member, however they are grouped into jobs. The only time that a
  command sees is the time in its entry. See safety rule 28 (cluster time).
* An entry is applied completely or not at all, in the transaction that advances the applied index. Readers see nothing
  of an unfinished job. See safety rule 24 (non-blocking apply).
* A `with` block that uses `reader()` must not contain an `await`. See safety rule 25 (short read transactions).
* A damaged record raises `RecordDamaged`, which never becomes a command's result. See safety rule 50 (record checks).
"""

from oarlock.machine.applied_metadata import Applied
from oarlock.machine.apply import ApplyJob
from oarlock.machine.command import Batch, Command, Result, Status, decode_batch, encode_batch
from oarlock.machine.environment import Environment, StateContent
from oarlock.machine.errors import (
    CannotApply,
    CannotRestore,
    NewerState,
    RecordDamaged,
    StateDamaged,
    StateOutOfSpace,
    UnknownEntry,
    WrongState,
)
from oarlock.machine.interface import (
    UNCONSTRAINED,
    ApplyContext,
    ContentSummary,
    MaintenanceLimits,
    PinnedTrees,
    Session,
    SessionWithoutVersions,
    StateMachine,
    StateSummary,
    Trees,
    WithoutVersions,
    hashed,
)

__all__ = [
    "UNCONSTRAINED",
    "Applied",
    "ApplyContext",
    "ApplyJob",
    "Batch",
    "CannotApply",
    "CannotRestore",
    "Command",
    "ContentSummary",
    "Environment",
    "MaintenanceLimits",
    "NewerState",
    "PinnedTrees",
    "RecordDamaged",
    "Result",
    "Session",
    "SessionWithoutVersions",
    "StateContent",
    "StateDamaged",
    "StateMachine",
    "StateOutOfSpace",
    "StateSummary",
    "Status",
    "Trees",
    "UnknownEntry",
    "WithoutVersions",
    "WrongState",
    "decode_batch",
    "encode_batch",
    "hashed",
]
