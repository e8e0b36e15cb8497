"""Builds the preference that spreads the members of a new cluster over zones.

The preference is a Pod anti-affinity. A topology spread constraint for zones would make the scheduler ignore Nodes
without a zone label, even when it spreads the members over Nodes.
"""

from .. import names
from ..api.base import Manifest
from ..api.pod import PodSettings

ZONE, HOSTNAME = "topology.kubernetes.io/zone", "kubernetes.io/hostname"
PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"


def build_spreading_terms(cluster: str) -> list[Manifest]:
    """Returns the preferred anti-affinity terms.

    Without the term for host names, a single Node without a zone label would attract several members.
    """
    selector = {"matchLabels": names.selector(cluster)}
    return [
        {"weight": weight, "podAffinityTerm": {"topologyKey": key, "labelSelector": selector}}
        for key, weight in ((ZONE, 100), (HOSTNAME, 50))
    ]


def spread_over_zones(spec: Manifest, cluster: str, settings: PodSettings) -> None:
    """Adds the preference to a Pod spec, in place, unless it would compete with a preference in `spec.pod`.

    The scheduler applies required rules before any preference, so those rules and this preference can coexist.
    """
    affinity = spec.get("affinity", {})
    # The CRD does not validate the affinity. A malformed one stays unchanged, so that Kubernetes explains the error.
    competes = any(not isinstance(rules, dict) or PREFERRED in rules for rules in affinity.values() if rules)
    if not competes and settings.topology_spread_constraints is None:
        rules = {**(affinity.get("podAntiAffinity") or {}), PREFERRED: build_spreading_terms(cluster)}
        spec["affinity"] = {**affinity, "podAntiAffinity": rules}
