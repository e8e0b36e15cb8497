"""Estimates when the clients that connect to Pod names can reach a re-created Pod again. This module is pure.

A re-created Pod keeps its name but gets a new address. Its clients keep trying the old address until their DNS cache
expires, and then wait for their next connection attempt. If every Pod were re-created within that time, those clients
would reach no member, and their leases would expire although the cluster is healthy.
"""

from ..api.spec import DEFAULT_DNS_CACHE_SECONDS
from ..state.observed import ObservedState, Pod

# gRPC multiplies its reconnect delay by 1.6 after each failure, up to 120 s, and adds up to 20% of jitter. The current
# delay is therefore about three quarters of the time for which the Pod has been unreachable.
BACKOFF_SHARE = 0.75
MAX_RECONNECT_SECONDS = 150.0
MIN_RECONNECT_SECONDS = 30.0  # An attempt to connect to an address that no longer exists can take 20 s to time out.
TERMINATION_SECONDS = 5.0  # This is the usual time from the end of the client connections to the next Pod's creation.
MAX_STARTUP_SECONDS = 600.0  # A Pod that becomes Ready later than this is assumed to have been Ready before.


def estimate_reconnect_time(pod: Pod, dns_cache_seconds: int) -> float:
    """Returns the Unix time by which clients have connected to the current address of a Ready Pod."""
    startup_seconds = min(pod.ready_since - pod.created, MAX_STARTUP_SECONDS)
    backoff_seconds = BACKOFF_SHARE * (TERMINATION_SECONDS + startup_seconds + dns_cache_seconds)
    reconnect_seconds = min(max(backoff_seconds, MIN_RECONNECT_SECONDS), MAX_RECONNECT_SECONDS)
    return pod.created + startup_seconds + dns_cache_seconds + reconnect_seconds


def explain_stale_names(world: ObservedState, leaving_ordinal: int) -> str | None:
    """Returns a clause if clients may be unable to reach any Pod other than the one at `leaving_ordinal`, or else None.

    The result is also None if no other Pod is Ready, because waiting for DNS would not help. A temporary extra member
    does not count, because clients are not configured with its name.
    """
    configured = world.cluster.spec.dns_cache_seconds
    dns_cache_seconds = DEFAULT_DNS_CACHE_SECONDS if configured is None else configured
    staying = set(range(world.cluster.spec.replicas)) - {leaving_ordinal}
    others = [pod for pod in world.pods if pod.ordinal in staying and pod.ready and not pod.terminating]
    if not dns_cache_seconds or not others:
        return None
    first = min(others, key=lambda pod: estimate_reconnect_time(pod, dns_cache_seconds))
    reconnect_time = estimate_reconnect_time(first, dns_cache_seconds)
    if world.now >= reconnect_time:
        return None
    return (
        f"{first.name} must stay Ready for {reconnect_time - first.ready_since:.0f} s first, so that clients that use "
        "Pod names can connect to its new address (spec.dnsCacheSeconds)"
    )
