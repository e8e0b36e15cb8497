"""Defines the interface of a replicated state machine, and the LMDB environment that stores its state."""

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
