"""Chooses the state from which a member starts. See safety rule 21 (state file reuse).

The function is pure. Some facts are expensive, or appear only when a file is opened. The caller therefore carries out
the chosen step, adds what it has learned to the evidence, and asks again, until a step yields a state.

Details of safety rule 21 (state file reuse):

* Pages after the checkpoint are never trusted, even if only the process crashed: the kernel can lose them, and the
  stored state hash would not reveal that.
* A freeze and a quorum recovery need no snapshot. They use the record, and a verified copy of the checkpoint.
* After an unclean stop, a file with a different inode number may be a copy of a running member, which can combine a
  record with reused pages. The member therefore prefers a snapshot. Without one, it verifies the whole file.
* A member also prefers a snapshot if its file is larger than half of the LMDB map. After an unclean stop, it does so if
  calls from before cluster version 3 follow the checkpoint, because a rollback would destroy the evidence for their
  replay check.
"""

from enum import Enum, auto
from typing import NamedTuple


class Evidence(NamedTuple):
    """What is known about a data directory. Each string is an explanation for the log, or "" if it does not apply."""

    has_checkpoint: bool  # The log continues from the checkpoint, and no received snapshot takes precedence.
    unsupported: str = ""  # The installed LMDB cannot roll a file back.
    damage: str = ""  # The recorded file is missing or damaged.
    doubt: str = ""  # The checkpoint is usable, but a rebuilt state would be better.
    # Whether a verified snapshot and the log, or the whole log, lead to the last entry. None means "not examined".
    can_rebuild: bool | None = None
    has_clean_file: bool = False  # An earlier release stopped cleanly, and the log confirms its state file.

    @property
    def objection(self) -> str:
        """The strongest reason against the checkpoint."""
        return self.unsupported or self.damage or self.doubt


class Start(Enum):
    CHECKPOINT = auto()  # Roll the recorded file back to its checkpoint.
    CLEAN_FILE = auto()  # Open the file of an earlier release as it is.
    EXAMINE_SNAPSHOTS = auto()  # Find out whether the state can be rebuilt, which reads a whole snapshot.
    REBUILD = auto()  # Delete the state file, and copy a snapshot or start from the empty state.
    PLACEHOLDER = auto()  # Keep the damaged file. Take part in Raft without a state, until a peer supplies one.
    REFUSE = auto()  # Change nothing, because the data is intact and only this program cannot open it.


def choose_start(evidence: Evidence) -> Start:
    """Without a checkpoint, opening the log has already proved that the state can be rebuilt."""
    if not evidence.has_checkpoint:
        return Start.CLEAN_FILE if evidence.has_clean_file else Start.REBUILD
    if not evidence.objection:
        return Start.CHECKPOINT
    if evidence.can_rebuild is None:
        return Start.EXAMINE_SNAPSHOTS
    if evidence.can_rebuild:
        return Start.REBUILD
    if evidence.unsupported:
        return Start.REFUSE
    return Start.PLACEHOLDER if evidence.damage else Start.CHECKPOINT
