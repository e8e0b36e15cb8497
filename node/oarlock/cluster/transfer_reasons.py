"""Names the reasons for which Oarlock's own programs transfer leadership.

A member only records a reason. It also accepts unknown reasons, so that a later release can add some.
"""

from enum import StrEnum


class TransferReason(StrEnum):
    REQUEST = "request"  # The caller of the admin API or of etcd's MoveLeader gave no reason.
    SHUTDOWN = "shutdown"  # This includes the eviction of the leader's Pod during a Node drain.
    DAMAGE = "damage"
    REMOVAL = "removal"
    UPDATE = "update"
    SCALE_DOWN = "scale_down"
    STORAGE_CHANGE = "storage_change"
    DISK_LOST = "disk_lost"
    DIVERGENCE = "divergence"
