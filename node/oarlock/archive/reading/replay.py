"""Replays the chunks after a base up to a revision or a log index. `time_search` finds the index for a time.

Invariants (safety rule 54, archives):
* The result is the state after a prefix of the log. A replay that cannot reach its target raises an error.
* Every recorded state hash on the way is compared, and so are the entries of overlapping chunks.
* A restored point is confirmed by the next hash, because damage in a member can have changed the results that clients
  saw. If no hash can be reached, the point is restored with a warning, so that the newest writes are not lost.
"""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress

from oarlock.archive.catalog import Point, Segment
from oarlock.archive.errors import ArchiveError, Unusable
from oarlock.archive.formats import Chunk
from oarlock.archive.names import BaseName
from oarlock.archive.reading.reader import Reader
from oarlock.archive.reading.replayed_state import Observer, apply_entries, opened_base, opened_copy
from oarlock.archive.reading.targets import LATEST, Target
from oarlock.machine.environment import Environment
from oarlock.machine.errors import UnknownEntry
from oarlock.raft.types import Entry


@contextmanager
def replay_from_nearest_base(reader: Reader, segment: Segment, target: Target) -> Iterator[Replay]:
    """Opens the newest intact base at or before the target. Raises ArchiveError."""
    candidates = [base for base in segment.bases if not target.is_before(base)]
    with ExitStack() as stack:
        for base in reversed(candidates):
            try:
                state = stack.enter_context(opened_base(reader, segment.timeline, base))
            except Unusable as error:
                if base is candidates[0]:
                    raise ArchiveError(f"{error}. {_alternative(reader, segment, candidates)}") from None
                reader.reporter.note(f"warning: {error}; using an older base")
            else:
                yield Replay(reader, segment, segment.point_of(base), state)
                return


def _alternative(reader: Reader, segment: Segment, unusable: Sequence[BaseName]) -> str:
    points = [segment.point_of(base) for base in segment.bases if base not in unusable]
    points += [point for other in reader.catalog.ranges if other is not segment for point in (other.start, other.end)]
    nearest = min(points, key=lambda point: abs(point.time_ms - unusable[-1].time_ms), default=None)
    return f"The nearest point that has another base is {nearest}" if nearest else "The archive has no other base"


class Replay:
    """One pass over the log, which changes `state`."""

    def __init__(self, reader: Reader, segment: Segment, start: Point, state: Environment) -> None:
        self._reader, self._segment, self.state = reader, segment, state
        self._good = start  # the last point that was reached without an error
        self._confirmed = start  # the last point that a base or a hash has confirmed
        self._needs_confirmation = False
        self._recent: dict[int, Entry] = {}  # the entries that later chunks may repeat
        self.compared_hashes = 0
        self.unusable: list[Unusable] = []  # A second archiver's chunks can make up for these.

    def run(self, target: Target, observer: Observer | None = None, *, confirms: bool = False) -> Point:
        """Returns the point that was reached. `confirms` also checks the next hash after it. Raises ArchiveError."""
        self._needs_confirmation = confirms
        try:
            self._run(Target(last=self._segment.last) if target == LATEST else target, observer)
            self._confirm(self.state.applied.index)
        except UnknownEntry as error:
            raise ArchiveError(f"{error}. Upgrade oarlock. The last good point is {self._good}") from None
        except Unusable as error:
            following = next((base for base in self._segment.bases if base.last > self._good.last), None)
            later = f", and the next base is {self._segment.point_of(following)}" if following else ""
            raise ArchiveError(f"{error}. The last good point is {self._good}{later}") from None
        time_ms = self._segment.end.time_ms if target == LATEST else self._good.time_ms
        return Point(self._segment.timeline, self.state.applied.index, self.state.revision, time_ms)

    def _run(self, target: Target, observer: Observer | None) -> None:
        state = self.state
        names = [name for name in self._segment.chunks if name.last >= state.applied.index]
        if target.last is not None:
            names = [name for name in names if name.after < target.last or name.last == target.last]
        if state.revision == target.revision:
            return
        total = sum(name.size for name in names if not target.is_before(self._segment.point_of(name)))
        report, done = self._reader.reporter.progress("replaying the log"), 0
        with closing(self._reader.chunks(self._segment.timeline, names)) as chunks:
            for name, chunk in zip(names, chunks, strict=True):
                if name.after > state.applied.index:
                    break
                if isinstance(chunk, Unusable):
                    self.unusable.append(chunk)
                elif self._apply(chunk, target, observer):
                    return
                done += name.size
                report(min(done, total), total)
        if state.applied.index != target.last:
            raise self.unusable[-1] if self.unusable else Unusable(f"the log ends before {target}")

    def _apply(self, chunk: Chunk, target: Target, observer: Observer | None) -> bool:
        """Returns True if the target's revision has been reached."""
        state, entries = self.state, self._new_entries(chunk)
        if target.last is not None:
            entries = entries[: target.last - state.applied.index]
        apply_entries(state, entries, target.revision, observer, self._confirm)
        if target.revision is not None and state.revision >= target.revision:
            if state.revision > target.revision:
                raise Unusable(f"revision {target.revision} is part of a change that ends at revision {state.revision}")
            return True  # The last entry may have been cut, so no hash applies to it.
        if has_hash := bool(chunk.state_hash) and chunk.last.index == state.applied.index:
            if chunk.state_hash != state.state_hash:
                self._good = self._confirmed
                raise Unusable(f"the replayed state at log index {chunk.last.index} differs from the cluster's state")
            self.compared_hashes += 1
        if chunk.last.index <= state.applied.index:
            time_ms = max(self._segment.start.time_ms, min(chunk.time_ms, chunk.received_ms))
            self._good = Point(chunk.timeline, state.applied.index, state.revision, time_ms)
        if has_hash:
            self._confirmed = self._good
        return False

    def _confirm(self, index: int) -> None:
        """Replays a copy of the state up to the first hash that covers the entry `index`. Raises Unusable."""
        if not self._needs_confirmation or index <= self._confirmed.last:
            return
        self._needs_confirmation = False
        if (hashed := self._next_hashed_index(index)) is not None:
            with opened_copy(self.state) as copy, suppress(UnknownEntry):
                try:
                    Replay(self._reader, self._segment, self._confirmed, copy)._run(Target(last=hashed), None)
                except Unusable as error:
                    self._good = self._confirmed
                    raise Unusable(f"the point cannot be confirmed, because {error}") from None
                return
        self._reader.reporter.note(
            f"warning: no usable state hash follows, so the changes after revision {self._confirmed.revision}"
            " could not be compared with the cluster's state"
        )

    def _next_hashed_index(self, index: int) -> int | None:
        names, readable = [name for name in self._segment.chunks if name.last >= index], index
        with closing(self._reader.chunks(self._segment.timeline, names)) as chunks:
            for name, chunk in zip(names, chunks, strict=True):
                if name.after > readable:
                    break
                if not isinstance(chunk, Unusable):
                    if chunk.state_hash:
                        return name.last
                    readable = max(readable, name.last)
        return None

    def _new_entries(self, chunk: Chunk) -> list[Entry]:
        after = chunk.last.index - len(chunk.entries)
        self._recent = {index: entry for index, entry in self._recent.items() if index > after}
        for entry in chunk.entries:
            if self._recent.setdefault(entry.index, entry) != entry:
                raise Unusable(
                    f"two chunks disagree about log entry {entry.index}, so two clusters wrote this timeline"
                )
        return chunk.entries[self.state.applied.index - after :]
