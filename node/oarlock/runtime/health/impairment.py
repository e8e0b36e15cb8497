"""Decides whether a member that exchanges heartbeats is impaired, and why. It does no I/O.

See safety rule 58 (impaired members). All durations are multiples of the *unit*, which is the election timeout, but at
least a second, because healthy disks stall for shorter periods.

Details of safety rule 58 (impaired members):

* Each member judges itself, and its heartbeat replies carry the result. The leader's heartbeats say whether a quorum
  works well without the receiver. Only then does slowness count, and only then does a member leave its clients. The
  leader never drains its clients. An impaired member is ready again after one timeout without that report, or after
  four during an election. A drain starts only while the disk hangs or committed entries are late.
* An impaired member reports `Lagging`, because released programs parse the states. Its storage stays healthy, because a
  quorum recovery reads that as "the data is intact".
* Each drain has an owner, so that a removal's drain and a drain for health do not cancel each other.
"""

from dataclasses import dataclass
from enum import StrEnum
from math import inf
from typing import Final

from oarlock.raft.options import HUNG_TIMEOUTS, SLOWER_FACTOR

ENTER_UNITS: Final = 3
LEAVE_UNITS: Final = 6


class Impairment(StrEnum):
    DISK_SLOW = "disk_slow"
    DISK_HUNG = "disk_hung"
    NOT_RECEIVING = "not_receiving"


REASONS: Final = {
    Impairment.DISK_SLOW: "its disk is much slower than the other members' disks",
    Impairment.DISK_HUNG: "its disk hangs, or has only just recovered",
    Impairment.NOT_RECEIVING: "it receives the leader's heartbeats, but not its entries; check the MTU of its network",
}


@dataclass(frozen=True, slots=True)
class Observation:
    now: float
    unit_seconds: float
    write_seconds: float = 0.0  # how long the oldest unfinished write has waited for the disk
    others_seconds: float | None = None  # how long a quorum without this member needed for that write
    probe_seconds: float = 0.0  # how long an unfinished test of the disk has waited
    has_passed_probe: bool = False  # A test of the disk has just finished within the unit.
    is_starved: bool = False  # The leader reports that committed entries do not reach this member.
    is_spare: bool = False  # The leader reports that a quorum works well without this member.


@dataclass(frozen=True, slots=True)
class Judgment:
    """A symptom that was seen from `first_at` to `last_at`. It is only a suspicion until `is_confirmed`."""

    cause: Impairment
    first_at: float
    last_at: float
    is_confirmed: bool
    hung_at: float = -inf

    @property
    def concerns_disk(self) -> bool:
        return self.cause is not Impairment.NOT_RECEIVING


def judge(previous: Judgment | None, seen: Observation) -> Judgment | None:
    """Returns None for a healthy member. The caller must keep testing the disk while the judgment concerns it."""
    if previous is not None and _has_ended(previous, seen):
        previous = None
    if (cause := _symptom(previous, seen)) is None:
        return previous
    now, unit = seen.now, seen.unit_seconds
    previous = previous or Judgment(cause, now, now, is_confirmed=False)
    hung_at = now if cause is Impairment.DISK_HUNG else previous.hung_at
    if now - hung_at < LEAVE_UNITS * unit:  # The current sync may yet turn out to hang too.
        return Judgment(Impairment.DISK_HUNG, previous.first_at, now, True, hung_at)
    return Judgment(
        cause, previous.first_at, now, previous.is_confirmed or now - previous.first_at >= ENTER_UNITS * unit
    )


def _symptom(previous: Judgment | None, seen: Observation) -> Impairment | None:
    unit = seen.unit_seconds
    if max(seen.write_seconds, seen.probe_seconds) >= HUNG_TIMEOUTS * unit:
        return Impairment.DISK_HUNG
    if not seen.is_spare:
        return None
    if seen.others_seconds is not None and seen.write_seconds >= max(unit, SLOWER_FACTOR * seen.others_seconds):
        return Impairment.DISK_SLOW
    if previous is not None and previous.concerns_disk and seen.probe_seconds >= unit:
        return Impairment.DISK_SLOW
    return Impairment.NOT_RECEIVING if seen.is_starved else None


def _has_ended(previous: Judgment, seen: Observation) -> bool:
    if seen.now - previous.last_at >= LEAVE_UNITS * seen.unit_seconds:
        return True
    return not previous.is_confirmed and (seen.has_passed_probe if previous.concerns_disk else not seen.is_starved)
