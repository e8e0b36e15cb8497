"""Records and reads the defaults that were chosen for a cluster when it was created.

The defaults are recorded on the PVCs, because only the PVCs live as long as the data does. The Pods therefore keep the
same defaults if the StatefulSet or the RaftCluster is recreated for existing PVCs. If the PVCs have no record, an older
operator created the cluster. Such a cluster never gets these defaults, because adding resource requests to its Pods is
risky. If a Pod's volume is tied to a Node that lacks the requested CPU or memory, the Pod cannot run anywhere.
"""

from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, StringConstraints, ValidationError

from .. import names
from ..api.spec import QUANTITY
from ..state.observed import ObservedState

Request = tuple[Literal["cpu", "memory"], Annotated[str, StringConstraints(pattern=QUANTITY)]]

REQUESTS: tuple[Request, ...] = (("cpu", "100m"), ("memory", "128Mi"))


class Defaults(BaseModel):
    """The Pod defaults that the operator chose for a cluster when the cluster was created.

    `requests` are the resource requests to use while `spec.resources` is unset. If `assigned_ids` is True and
    `spec.pod.securityContext` is unset, the Pods specify no user or group IDs, so that the platform can assign them.
    If `spread_over_zones` is True, the Pods prefer different zones (`placement.py`).
    """

    model_config = ConfigDict(frozen=True)

    requests: tuple[Request, ...] = ()
    assigned_ids: bool = False
    spread_over_zones: bool = False

    def annotations(self) -> dict[str, str]:
        """Returns the PVC annotation that records these Pod defaults, or an empty dict if there are no defaults."""
        return {names.DEFAULTS_ANNOTATION: self.model_dump_json()} if self != NO_DEFAULTS else {}


NO_DEFAULTS = Defaults()


def is_new(world: ObservedState) -> bool:
    """Returns True if the cluster has no StatefulSet, and no PVCs other than terminating ones."""
    return world.statefulset is None and all(volume.terminating for volume in world.volumes)


def read_defaults(world: ObservedState) -> Defaults:
    """Returns the recorded defaults. For a new cluster, returns the defaults from `namespace_limits.new_defaults`."""
    if is_new(world):
        return Defaults.model_validate_json(world.new_defaults or "{}")
    if world.statefulset is not None:
        claims = world.statefulset["spec"].get("volumeClaimTemplates", [])
    else:
        claims = [volume.manifest for volume in world.volumes if not volume.terminating]
    for claim in claims:
        if text := claim.get("metadata", {}).get("annotations", {}).get(names.DEFAULTS_ANNOTATION):
            try:
                return Defaults.model_validate_json(text)
            except ValidationError:
                continue  # Someone edited the annotation by hand. This must not stop the reconcile.
    return NO_DEFAULTS
