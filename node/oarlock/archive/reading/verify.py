"""Rehearses restores, and compares the replayed states with the hashes that the members reported."""

from dataclasses import dataclass, field

from oarlock.archive.catalog import Catalog, Segment
from oarlock.archive.errors import ArchiveError
from oarlock.archive.machines import machine_named
from oarlock.archive.names import BaseName
from oarlock.archive.reading.reader import Reader
from oarlock.archive.reading.replay import Replay
from oarlock.archive.reading.replayed_state import opened_base
from oarlock.archive.reading.targets import LATEST, Target, find_segment
from oarlock.machine.errors import WrongState
from oarlock.machine.integrity.verify import Depth, inspect_any


@dataclass(slots=True)
class Verification:
    bases: int = 0
    entries: int = 0
    state_hashes: int = 0
    problems: list[str] = field(default_factory=list)


def verify(reader: Reader, catalog: Catalog, *, only_latest: bool) -> Verification:
    """Replays the log from each base to the next. Raises ArchiveError, StateOutOfSpace or OSError."""
    result = Verification()
    if only_latest:
        segment = find_segment(catalog, LATEST)
        _verify_segment(reader, segment, segment.bases[-1:], result)
        return result
    for timeline in catalog.timelines:
        result.problems += [f"{timeline.name}/{name.path} is damaged" for name in timeline.damaged]
        gaps = timeline.unexpected_gaps
        result.problems += [f"{timeline.name} has a gap between {start} and {end}" for start, end in gaps]
        if not timeline.ranges:
            result.problems.append(f"{timeline.name} has no base")
        for segment in timeline.ranges:
            _verify_segment(reader, segment, segment.bases, result)
    result.problems = list(dict.fromkeys(result.problems))
    return result


def _verify_segment(reader: Reader, segment: Segment, bases: list[BaseName], result: Verification) -> None:
    replayed_hash = ""
    for base, end in zip(bases, [*(base.last for base in bases[1:]), segment.last], strict=True):
        reader.reporter.note(f"verifying {segment.timeline} from {segment.point_of(base)}")
        expected_hash, replayed_hash = replayed_hash, ""
        try:
            with opened_base(reader, segment.timeline, base) as state:
                if expected_hash not in ("", state.state_hash):
                    result.problems.append(f"{segment.timeline}/{base.path} differs from the replay of the earlier log")
                replay = Replay(reader, segment, segment.point_of(base), state)
                replay.run(Target(last=end))
                replayed_hash, path = state.state_hash, state.path
                state.close()
                inspect_any(path, machine_named, depth=Depth.RECORDS)
        except (ArchiveError, WrongState) as error:
            result.problems.append(str(error))
            continue
        result.problems += map(str, replay.unusable)
        result.bases += 1
        result.entries += end - base.last
        result.state_hashes += replay.compared_hashes + bool(expected_hash)
