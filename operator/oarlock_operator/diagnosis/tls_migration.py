"""Determines whether a cluster's Pods should use plain HTTP, TLS, or both during a migration. This module is pure.

    Plain --> Both (every Pod has a certificate) --> the members' URLs change to https --> Permissive or Required

Disabling TLS takes the same steps in reverse. A step starts only after every Pod has completed the previous step. The
members can therefore always reach each other. The next step is derived from the URLs in the configuration, so a
restarted operator continues where the previous one stopped.
"""

from oarlock.wire.admin_models import ConfigurationModel

from ..resources.common import is_orphaned, is_owned
from ..state.observed import ObservedState
from ..state.tls_stage import TlsStage, stage_of_spec, stage_of_template


def find_target_stage(world: ObservedState) -> TlsStage:
    """Returns the TLS stage that the Pods will have once the migration to `spec.tls` is complete."""
    return stage_of_spec(world.cluster.spec.tls)


def choose_stage(world: ObservedState) -> TlsStage:
    """Returns the TLS stage that a new Pod gets at this point of the migration."""
    target_stage, live = find_target_stage(world), world.statefulset
    live_stage = stage_of_template(live["spec"]["template"]) if live is not None else target_stage
    if live is not None and not _is_mountable(world):
        return live_stage  # A Pod with a TLS stage could not start without its certificate.
    configuration, bootstrap = _find_newest_configuration(world), world.cluster.status.bootstrap
    if configuration is None:
        return live_stage if bootstrap is not None and bootstrap.cluster_id else target_stage
    return target_stage if collect_schemes(configuration) == {target_stage.scheme} else TlsStage.BOTH


def needs_certificate(world: ObservedState) -> bool:
    """Returns True if the spec, an existing Pod, or an https URL in the configuration requires a certificate."""
    configuration = _find_newest_configuration(world)
    uses_tls = any(pod.tls_stage is not TlsStage.PLAIN for pod in world.pods)
    return (
        find_target_stage(world) is not TlsStage.PLAIN
        or uses_tls
        or (configuration is not None and "https" in collect_schemes(configuration))
    )


def can_reach_peers(world: ObservedState, stage: TlsStage) -> bool:
    """Returns True if Pods in this TLS stage can reach the other members at their current URLs."""
    configuration = _find_newest_configuration(world)
    return configuration is None or stage is TlsStage.BOTH or collect_schemes(configuration) == {stage.scheme}


def _is_mountable(world: ObservedState) -> bool:
    secret = world.certificate
    is_managed = secret is not None and (is_owned(secret, world.cluster) or is_orphaned(secret, world.cluster))
    return is_managed and world.certified


def collect_schemes(configuration: ConfigurationModel) -> set[str]:
    """Returns the schemes of the members' peer URLs."""
    return {member.peer_url.partition(":")[0] for member in configuration.member_records}


def _find_newest_configuration(world: ObservedState) -> ConfigurationModel | None:
    """Returns the newest configuration that any member reports."""
    configurations = [
        observation.status.configuration
        for observation in world.observations
        if observation.status is not None and observation.status.configuration
    ]
    return max(configurations, key=parse_log_position, default=None)


def parse_log_position(configuration: ConfigurationModel) -> tuple[int, int]:
    """Returns the term and the log index of a configuration."""
    term, _, index = configuration.id.partition(".")
    return (int(term), int(index)) if term.isdigit() and index.isdigit() else (0, 0)
