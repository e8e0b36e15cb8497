"""Defines the response to `GET /admin/log`. It is a MessagePack map, so that later versions can add fields."""

from msgspec import Struct

from oarlock.raft.types import Entry

LOG_PATH = "/admin/log"
CLUSTER_HEADER = "oarlock-cluster-id"  # It accompanies a backup on the peer port, and is percent-encoded.


class EntryId(Struct, frozen=True, array_like=True, gc=False):
    """Identifies an entry. The cluster time distinguishes logs that continued separately from the same disks."""

    index: int
    term: int
    time_ms: int

    @classmethod
    def of(cls, entry: Entry) -> EntryId:
        return cls(entry.index, entry.term, entry.time_ms)


class LogPage(Struct, frozen=True):
    cluster_id: str
    is_leader: bool
    needs_class: bool  # whether applying the entries runs the code of a custom state machine
    wall_ms: int  # the member's clock when the request arrived
    is_confirmed: bool  # whether `applied` includes every write that was acknowledged before the request arrived
    applied: EntryId
    revision: int  # at `applied`
    state_hash: str  # at `applied`
    previous: EntryId | None  # the entry at the requested index, if the member still has it
    entries: list[Entry] | None  # the entries after that index, or None if the member has discarded them
