"""The sources from which one scrape reads a member's metrics."""

from collections import Counter
from collections.abc import Mapping
from functools import cached_property

from oarlock.api.counters import HttpCounts
from oarlock.cluster.shared_limits import LimitUsage
from oarlock.runtime.node import Node
from oarlock.service.limit_usage import measure_limits
from oarlock.wire.admin_models import Role

NO_SERIES: Mapping[str, float] = {}
"""The value of a metric that cannot be measured at the moment."""


class Scrape:
    """A scrape is valid only in the event loop iteration that created it."""

    def __init__(self, node: Node, counts: HttpCounts) -> None:
        self.node = node
        self.counts = counts
        self.status = node.status()
        self.driver = node.driver  # None until Raft has started
        # These two attributes are the driver if it has not halted and if it is the leader, and otherwise None.
        self.running = self.driver if self.driver is not None and not self.driver.halted else None
        self.leader = self.driver if self.status.role == Role.LEADER else None

    @cached_property
    def limits(self) -> list[LimitUsage]:
        return measure_limits(self.node)

    @cached_property
    def open_streams(self) -> Counter[str]:
        """The number of open streams of etcd's API, by path."""
        return Counter(self.counts.open_streams())
