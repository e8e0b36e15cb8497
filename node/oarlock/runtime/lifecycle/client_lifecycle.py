"""Defines what each kind of client request gets in each phase of a member's life. It does no I/O.

The table applies to gRPC, to etcd's JSON gateway and to `/v1`. `client_gate.py` determines the phase and enforces the
table. See safety rule 43 (client lifecycle).

* etcd's clients do not retry a rejected write. During a planned start, stop or leadership transfer, a call therefore
  waits or is served, and clients are redirected only through their connections.
* The status never waits, and a stale read never waits for a leader.

Details of safety rule 43 (client lifecycle):

* A request waits for a starting member before any check of permissions or of a pending cluster version.
* A stopping member transfers leadership, sends GOAWAY, and only then ends streams. It leaves Raft after the remaining
  calls or the drain timeout.
* A request that the former leader has certainly not processed goes to the next leader. This includes keepalives,
  because the client would give up its lease.
* A login with a locally known token is a stale read. A member that cannot decide on a login sends the Go client
  elsewhere, with a status that the client retries for that method (`api/etcd/redirects.py`).
* A lock request that a drain ends keeps its queue entry. A watch's final notification follows rule 42 (watch progress).
"""

from enum import Enum, auto
from typing import Final

DISCOVERY_SECONDS: Final = 0.5  # A running leader normally reaches a restarted member within this time.
ELECTION_TIMEOUTS: Final = 3  # After this many election timeouts without a leader, the member reports that it has none.
NO_LEADER_SECONDS: Final = 6.0  # After this long without a leader, the watches and live queries of /v1 end.


class Phase(Enum):
    LOADING = auto()  # The member is reading and applying its log, or is new and is receiving the data.
    JOINING = auto()  # The member has just started, and is finding its leader or catching up.
    ALONE = auto()  # The member has found no leader since it started.
    SERVING = auto()
    ELECTING = auto()  # The member lost its leader a moment ago, which also happens in a leadership transfer.
    NO_LEADER = auto()
    DRAINING = auto()  # The member is moving its clients to other members, before a stop or a removal.
    STOPPED = auto()  # The member is stopping, or has failed.
    REMOVED = auto()
    INACTIVE = auto()  # The member is Idle, Corrupt, Outdated, Frozen or Copied.
    REPAIRING = auto()  # The member is replacing its damaged state, or has no state that it can open.
    STALLED = auto()  # The next entry needs damaged data, and no intact copy is available.


class Kind(Enum):
    """The kinds of request, in the order of the table's columns."""

    CONNECTION = auto()  # A new gRPC connection. The client uses its other endpoints until the connection is served.
    STATUS = auto()  # The status, the overview and the health checks.
    STALE_READ = auto()  # A read that needs only this member's state.
    CALL = auto()  # A write, a linearizable read or a keepalive.
    STREAM = auto()  # A watch, or another request that waits for changes. A rejection also ends the open ones.
    # The last two kinds have etcd's `hasleader` metadata, which the Go client's `WithRequireLeader` adds.
    LEADER_CALL = auto()
    LEADER_STREAM = auto()


class Action(Enum):
    SERVE = auto()  # The request is processed. It can still fail, for example if no leader is elected in time.
    WAIT = auto()  # The request waits for a different phase, and is rejected if that takes too long.
    REJECT = auto()


SERVE, WAIT, REJECT = Action

# fmt: off
_ROWS: Final = {
    #                 CONNECTION  STATUS  STALE_READ  CALL    STREAM  LEADER_CALL  LEADER_STREAM
    Phase.LOADING:   (WAIT,       SERVE,  WAIT,       WAIT,   WAIT,   WAIT,        WAIT),
    Phase.JOINING:   (WAIT,       SERVE,  SERVE,      WAIT,   WAIT,   WAIT,        WAIT),
    Phase.ALONE:     (SERVE,      SERVE,  SERVE,      WAIT,   SERVE,  WAIT,        WAIT),
    Phase.SERVING:   (SERVE,      SERVE,  SERVE,      SERVE,  SERVE,  SERVE,       SERVE),
    Phase.ELECTING:  (SERVE,      SERVE,  SERVE,      SERVE,  SERVE,  WAIT,        SERVE),
    Phase.NO_LEADER: (SERVE,      SERVE,  SERVE,      SERVE,  SERVE,  REJECT,      REJECT),
    Phase.DRAINING:  (REJECT,     SERVE,  SERVE,      SERVE,  REJECT, SERVE,       REJECT),
    Phase.STOPPED:   (REJECT,     SERVE,  REJECT,     REJECT, REJECT, REJECT,      REJECT),
    Phase.REMOVED:   (REJECT,     SERVE,  REJECT,     REJECT, REJECT, REJECT,      REJECT),
    Phase.INACTIVE:  (SERVE,      SERVE,  REJECT,     REJECT, REJECT, REJECT,      REJECT),
    Phase.REPAIRING: (REJECT,     SERVE,  REJECT,     REJECT, REJECT, REJECT,      REJECT),
    Phase.STALLED:   (SERVE,      SERVE,  SERVE,      REJECT, REJECT, REJECT,      REJECT),
}
# fmt: on

ACTIONS: Final = {phase: dict(zip(Kind, row, strict=True)) for phase, row in _ROWS.items()}
