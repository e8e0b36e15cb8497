"""What the pods of a cluster speak: plain HTTP, TLS, or both while it changes over. Pure.

    Plain --> Both: every pod has a certificate --> the members' URLs become https --> Permissive or Required
    the way back is the reverse

* A step begins when every pod has taken the one before, so that members reach each other all the while.
* What is next follows from the URLs in the configuration: an operator that comes anew goes on from there.
"""

from __future__ import annotations

from oarlock.wire.admin_models import ConfigurationModel

from ..resources.common import orphaned, owned
from ..state.observed import ObservedState
from ..state.tls_stage import TlsStage, of_spec, of_template


def wanted(world: ObservedState) -> TlsStage:
    """What the spec asks for in the end."""
    return of_spec(world.cluster.spec.tls)


def stage(world: ObservedState) -> TlsStage:
    """What a pod that is made now shall speak."""
    want, live = wanted(world), world.statefulset
    there = of_template(live["spec"]["template"]) if live is not None else want
    if live is not None and not _mountable(world):
        return there  # else a pod would wait for its certificate
    configuration, latch = _told(world), world.cluster.status.bootstrap
    if configuration is None:
        return there if latch is not None and latch.cluster_id else want
    return want if schemes(configuration) == {want.scheme} else TlsStage.BOTH


def needed(world: ObservedState) -> bool:
    """Must there be a certificate? Also for members of before, which call each other by https."""
    told = _told(world)
    speaks = any(pod.tls_stage is not TlsStage.PLAIN for pod in world.pods)
    return wanted(world) is not TlsStage.PLAIN or speaks or (told is not None and "https" in schemes(told))


def follows(world: ObservedState, stage: TlsStage) -> bool:
    """Do pods that speak so reach the others at the members' present URLs?"""
    told = _told(world)
    return told is None or stage is TlsStage.BOTH or schemes(told) == {stage.scheme}


def _mountable(world: ObservedState) -> bool:
    secret = world.certificate
    ours = secret is not None and (owned(secret, world.cluster) or orphaned(secret, world.cluster))
    return ours and world.certified


def schemes(configuration: ConfigurationModel) -> set[str]:
    """Of the URLs at which members call each other."""
    members = (*configuration.voters, *configuration.learners, *configuration.outgoing)
    return {member.peer_url.partition(":")[0] for member in members}


def _told(world: ObservedState) -> ConfigurationModel | None:
    """The newest configuration that a member tells."""
    told = [seen.status.configuration for seen in world.seen if seen.status is not None and seen.status.configuration]
    return max(told, key=place, default=None)


def place(configuration: ConfigurationModel) -> tuple[int, int]:
    """Term and index."""
    term, _, index = configuration.id.partition(".")
    return (int(term), int(index)) if term.isdigit() and index.isdigit() else (0, 0)
