"""What a state file that nobody has open holds: it is read whole, and checked, before anything is built on it.

Rules of this module:
* Nothing is written, and whatever the file holds, the answer is what is in it, or a WrongState that says what is wrong
  and what helps.
* LMDB believes what it reads: a damaged page would end the process by a signal. So pages are checked before it opens
  the file.
"""

from __future__ import annotations

import os
import struct
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import lmdb
import msgspec
from lmdb.verify import VerifyError, verify

from oarlock.machine import applied_metadata
from oarlock.machine.applied_metadata import EXPIRY, RECORDS, STATE
from oarlock.machine.auth import AuthState, read_auth_state
from oarlock.machine.errors import NewerState, StateDamaged, WrongState, wanting_room
from oarlock.machine.idempotency import scan_records
from oarlock.machine.interface import ContentSummary, Inspector, StateSummary, Tree, Trees
from oarlock.raft.types import PlacedConfiguration

_one_at_a_time = threading.Lock()  # LMDB opens no file twice in a process, and several callers may ask for the newest
_LEAST_MAP_BYTES = 1 << 20  # LMDB makes it as large as what the file holds
_MAX_TREES = 32
_COMPRESSED = {b"\x1f\x8b": "gunzip", b"\x28\xb5": "unzstd", b"\xfd7": "unxz", b"BZ": "bunzip2"}
_FOREIGN = "the file is no snapshot of a cluster, or only the beginning of one: `oarlock snapshot save` writes one"


class StateReport(NamedTuple):
    machine: str
    written_ms: int  # see state.read_written
    position: applied_metadata.StatePosition
    placed: PlacedConfiguration
    head: StateSummary
    access: AuthState
    survey: ContentSummary


def inspect(path: Path, machine: Inspector, prefix: bytes = b"") -> StateReport:
    """Reads all of it. `prefix`: only keys that begin with it are counted.

    Raises WrongState (NewerState, OtherMachine), CannotApply, CannotRestore for the prefix; OutOfSpace, OSError.
    """
    return inspect_any(path, lambda _: machine, prefix)


def inspect_any(path: Path, machine_of: Callable[[str], Inspector], prefix: bytes = b"") -> StateReport:
    """Of a state whose machine is known by name alone."""
    with _reading(path) as env:
        own = _trees(env, (STATE, RECORDS, EXPIRY))
        if STATE not in own:
            raise WrongState(_FOREIGN)
        with env.begin() as txn:
            machine = machine_of(applied_metadata.machine_of(txn, own[STATE]))
        named = _trees(env, machine.trees)
        with env.begin() as txn:
            return _inspect(Trees(txn, named), own, machine, prefix)


def summary_of(path: Path, machine: Inspector) -> StateSummary:
    """Of a snapshot that this member has made itself: nothing else is read. Raises StateDamaged, OSError."""
    with _one_at_a_time, _opened(path) as env:
        named = _trees(env, machine.trees)
        with env.begin() as txn:
            return machine.head(Trees(txn, named))


def _inspect(trees: Trees, own: Mapping[str, Tree], machine: Inspector, prefix: bytes) -> StateReport:
    txn, tree = trees.txn, own[STATE]
    applied_metadata.check(txn, tree, machine.name)
    position = applied_metadata.read_position(txn, tree)
    if position.cluster_version > machine.version:
        raise NewerState(
            f"the state is of cluster version {position.cluster_version}, and this program knows {machine.version}:"
            " update oarlock first"
        )
    if not position.index:
        raise WrongState("the state is empty: nothing was ever written to it")
    if scan_records(txn, own[RECORDS], own[EXPIRY]) != (position.records, position.records_digest):
        raise StateDamaged("the records of idempotency keys do not match their digest")
    machine.check(trees)
    survey = machine.survey(trees, prefix)
    written_ms, placed = applied_metadata.read_written(txn, tree), applied_metadata.read_placed(txn, tree)
    return StateReport(
        machine.name, written_ms, position, placed, machine.head(trees), read_auth_state(txn, tree), survey
    )


@contextmanager
def _reading(path: Path) -> Iterator[lmdb.Environment]:
    _check_pages(path)
    with _opened(path) as env:
        yield env


@contextmanager
def _opened(path: Path) -> Iterator[lmdb.Environment]:
    try:
        with (
            wanting_room,
            lmdb.open(
                os.fsencode(path),  # LMDB would encode text as UTF-8, whatever the name of the file is.
                map_size=_LEAST_MAP_BYTES,
                subdir=False,
                readonly=True,
                lock=False,
                max_dbs=_MAX_TREES,
                lib_version=1,
            ) as env,
        ):
            yield env
    except (lmdb.Error, msgspec.MsgspecError, struct.error, ValueError, LookupError) as error:
        raise StateDamaged(f"{type(error).__name__}: {error}") from error


def _check_pages(path: Path) -> None:
    with path.open("rb") as file:
        unpack = _COMPRESSED.get(file.read(2))
    if unpack is not None:
        raise WrongState(f"the file is compressed: use `{unpack}` first")
    try:
        problems: list[str] = verify(path)  # type: ignore[no-untyped-call]
    except VerifyError:
        raise WrongState(_FOREIGN) from None
    if problems:
        raise StateDamaged(problems[0])


def _trees(env: lmdb.Environment, names: Sequence[str]) -> dict[str, Tree]:
    """Those that the file has."""
    named = {}
    for name in names:
        with suppress(lmdb.NotFoundError):
            named[name] = env.open_db(name.encode(), create=False)
    return named
