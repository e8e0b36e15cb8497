"""Derives the timeouts of the operator and of `kubectl raft` from the members' timing settings. This module is pure.

* No timeout is shorter than it is with the default settings.
* During a rolling update, the members have different settings. The longest value of each setting then applies.
* With the largest values that `Spec` allows, observing a cluster and making one change still fit into one reconcile.
"""

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, fields
from typing import Any

from ..api.spec import DEFAULT_ELECTION_TIMEOUT_MS, USAGE, Spec
from .pod_status import find_member_container

DEFAULT_DRAIN_SECONDS = 8  # the default of `oarlock serve --drain-timeout-ms`


@dataclass(frozen=True, slots=True)
class Timing:
    """The timing settings of a member, with the field names of `Spec` and the defaults of `oarlock serve`."""

    election_timeout_milliseconds: int = DEFAULT_ELECTION_TIMEOUT_MS
    heartbeat_interval_milliseconds: int = 100
    request_timeout_milliseconds: int = 5000

    @property
    def election_seconds(self) -> float:
        """The longest time that a follower waits for its leader before it starts an election."""
        return 2 * self.election_timeout_milliseconds / 1000

    @property
    def recent_contact_seconds(self) -> float:
        """The longest time for which a leader normally receives nothing from a healthy follower."""
        return 3 * max(self.heartbeat_interval_milliseconds, DEFAULT_TIMING.heartbeat_interval_milliseconds) / 1000

    @property
    def read_seconds(self) -> float:
        """The timeout for a status request or a barrier, which take one or two round trips."""
        return max(3.0, self.election_timeout_milliseconds / 2000)

    @property
    def transfer_seconds(self) -> float:
        """The timeout for a leadership transfer. It allows for a failed attempt that is followed by an election."""
        return max(15.0, self.election_timeout_milliseconds / 1000 + self.election_seconds)

    @property
    def change_seconds(self) -> float:
        """The timeout for an admin request that makes a change, such as a transfer or a membership change."""
        return max(self.transfer_seconds, self.request_timeout_milliseconds / 1000) + 5

    @property
    def extra_drain_seconds(self) -> int:
        """The time by which a drain is extended, so that it does not interrupt a request before its timeout."""
        excess = self.request_timeout_milliseconds - DEFAULT_TIMING.request_timeout_milliseconds
        return max(0, math.ceil(excess / 1000))


DEFAULT_TIMING = Timing()
_FIELDS = tuple(field.name for field in fields(Timing))


def timing_of_spec(spec: Spec) -> Timing:
    return Timing(**{name: value for name in _FIELDS if (value := getattr(spec, name)) is not None})


def timing_of_pod(pod: Mapping[str, Any]) -> Timing:
    """Returns the settings in the environment variables of a Pod or a Pod template."""
    variables = {variable["name"]: variable.get("value", "") for variable in find_member_container(pod).get("env", ())}
    values = {name: variables.get(USAGE[name].variable, "") for name in _FIELDS}
    return Timing(**{name: int(value) for name, value in values.items() if value.isdecimal()})


def slowest_timing(timings: Iterable[Timing]) -> Timing:
    """Returns the longest value of each setting, or the defaults if `timings` is empty."""
    distinct = set(timings) or {DEFAULT_TIMING}
    return Timing(*(max(getattr(timing, name) for timing in distinct) for name in _FIELDS))


def describe_conflict(desired: Timing, running: Iterable[Timing]) -> str:
    """Explains why members with the desired settings cannot run beside the others, or returns an empty string.

    Every member must receive two heartbeats of any other member within its own election timeout. Otherwise it would
    keep closing its connections and starting elections during the rolling update.
    """
    timings = [desired, *running]
    heartbeats = [timing.heartbeat_interval_milliseconds for timing in timings]
    timeouts = [timing.election_timeout_milliseconds for timing in timings]
    for heartbeat, timeout in ((heartbeats[0], min(timeouts)), (max(heartbeats), timeouts[0])):
        if 2 * heartbeat > timeout:
            return (
                f"During the update, some members would send a heartbeat only every {heartbeat} ms, while others would "
                f"have an election timeout of {timeout} ms. Make the change in two steps. First set "
                f"spec.electionTimeoutMilliseconds to {max(timeouts)} and spec.heartbeatIntervalMilliseconds to "
                f"{min(heartbeats)}, and wait for that update to finish."
            )
    return ""
