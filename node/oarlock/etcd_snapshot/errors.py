"""Defines the errors that can occur while an etcd snapshot is read. Each message names the cause and the remedy."""

from collections.abc import Sequence


class UnusableSnapshot(Exception):
    """The file cannot be imported."""


class DamagedSnapshot(UnusableSnapshot):
    """The file was truncated or corrupted after etcd wrote it."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"the etcd snapshot is damaged ({reason}); use an intact copy or a different snapshot")


class UnusableUsers(UnusableSnapshot):
    """The keys can be imported, but the users and roles exceed Oarlock's limits."""

    def __init__(self, reason: str) -> None:
        super().__init__(
            f"etcd's users cannot be imported, because {reason}; change that in etcd and take a new snapshot, or"
            " restore without --keep-tokens"
        )


class BeyondLimits(UnusableSnapshot):
    """The snapshot is intact, but some of its records exceed Oarlock's limits.

    `count` is the number of such records, and `listed` describes the first few.
    """

    def __init__(self, listed: Sequence[str], count: int) -> None:
        more = f" (and {count - 1} more)" if count > 1 else ""
        super().__init__(
            f"the etcd snapshot exceeds Oarlock's limits, so nothing was imported: {listed[0]}{more}. Delete or shorten"
            " this data in etcd, remove its old versions with `etcdctl compact --physical REVISION`, and take a new"
            " snapshot"
        )
        self.listed = tuple(listed)
