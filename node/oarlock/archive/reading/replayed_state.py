"""Applies archived entries to a private copy of a base, with the code that the members use."""

import math
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager

import msgspec

from oarlock.archive.errors import Unusable
from oarlock.archive.machines import machine_named
from oarlock.archive.names import BaseName
from oarlock.archive.reading.reader import Reader
from oarlock.archive.scratch import scratch_directory
from oarlock.kv import KvMachine
from oarlock.kv.batch_results import cut_batch
from oarlock.machine.command import Batch, Command, Result, changes_access, decode_batch, encode_batch
from oarlock.machine.environment import Environment
from oarlock.machine.integrity.verify import machine_name
from oarlock.raft.log import batch_of
from oarlock.raft.types import Entry, EntryKind

JOB_BYTES = 256 << 10  # It limits the changed pages that a transaction keeps in memory.
SWEEP_SECONDS = 0.05

type Observer = Callable[[Sequence[Entry], Sequence[Sequence[Result]]], None]
"""Receives applied entries and their results, while the state still has the history of their changes."""


@contextmanager
def opened_base(reader: Reader, timeline: str, base: BaseName) -> Iterator[Environment]:
    """Yields a temporary copy of a base. The archiver verified its pages, and its digest shows that it is unchanged."""
    with scratch_directory() as directory:
        path = directory / "state.mdb"
        reader.fetch_base(timeline, base, path)
        state = Environment.open(path, machine_named(machine_name(path)))
        try:
            if (state.applied.index, state.revision) != (base.last, base.revision):
                raise Unusable(f"{timeline}/{base.path} cannot be used: it was written under another name")
            yield state
        finally:
            state.close()


@contextmanager
def opened_copy(state: Environment) -> Iterator[Environment]:
    with scratch_directory() as directory:
        state.copy_to(path := directory / "state.mdb")
        with closing(Environment.open(path, machine_named(machine_name(path)))) as copy:
            yield copy


def apply_entries(
    state: Environment,
    entries: Sequence[Entry],
    revision: int | None,
    observer: Observer | None,
    before_cut: Callable[[int], None],
) -> None:
    """Applies the entries, but no command after the one that reaches `revision`. Raises UnknownEntry.

    The log cannot be continued after a part of an entry, so `before_cut` first gets the index of that command's entry.
    """
    done = 0
    while done < len(entries) and (revision is None or state.revision < revision):
        group = _next_group(entries, done, splits_at_tokens=observer is not None)
        job = state.begin(group)
        job.run(math.inf, float)
        if revision is not None and (shorter := _up_to(state, revision, group, job.results)):
            job.abort()
            before_cut(shorter[-1].index)
            job = state.begin(shorter)
            job.run(math.inf, float)
        results = job.commit()
        done += len(results)
        if observer is not None:
            observer(group[: len(results)], results)
        while state.maintain(SWEEP_SECONDS, time.monotonic):  # Otherwise, the file would grow by the whole log.
            pass


def _next_group(entries: Sequence[Entry], start: int, *, splits_at_tokens: bool) -> Sequence[Entry]:
    if entries[start].kind == EntryKind.MACHINE:  # A migration changes the revision, but has no result that shows it.
        return entries[start : start + 1]
    group = batch_of(entries, start, JOB_BYTES)
    if splits_at_tokens:  # An observer must see each token, even if it is soon revoked.
        return next((group[:end] for end, entry in enumerate(group, 1) if changes_access((entry,))), group)
    return group


def _up_to(
    state: Environment, revision: int, entries: Sequence[Entry], results: Sequence[Sequence[Result]]
) -> list[Entry]:
    """Returns the entries up to the command that reached `revision`, or nothing if no command did."""
    for position, entry_results in enumerate(results):
        for count, result in enumerate(entry_results, 1):
            if result.revision >= revision:
                batch = decode_batch(entries[position].data)
                *commands, last = batch.commands[:count]
                if result.revision > revision and isinstance(state.machine, KvMachine):
                    # Without the idempotency key, no record claims to have the results of the whole batch.
                    last = Command(cut_batch(last.payload, result, revision), by=last.by)
                data = encode_batch(Batch(batch.wall_ms, (*commands, last)))
                return [*entries[:position], msgspec.structs.replace(entries[position], data=data)]
    return []
