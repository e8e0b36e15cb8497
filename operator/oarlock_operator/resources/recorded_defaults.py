"""Records and reads the defaults that were chosen for a cluster when it was created.

They are recorded on the PVCs, because only the PVCs live as long as the data does. A StatefulSet or a RaftCluster that
is recreated for existing PVCs therefore gets the same Pods. PVCs without a record belong to a cluster that an older
operator created, and such a cluster never gets these defaults, because a new resource request could make a Pod
unschedulable on the only Node that can use its volume.
"""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, StringConstraints, ValidationError

from .. import names
from ..api.spec import QUANTITY
from ..state.observed import ObservedState

Request = tuple[Literal["cpu", "memory"], Annotated[str, StringConstraints(pattern=QUANTITY)]]

REQUESTS: tuple[Request, ...] = (("cpu", "100m"), ("memory", "128Mi"))


class Defaults(BaseModel):
    """The defaults of one cluster.

    `requests` apply while `spec.resources` is unset. `assigned_ids` lets the platform assign the Pods' user and groups
    while `spec.pod.securityContext` is unset.
    """

    model_config = ConfigDict(frozen=True)

    requests: tuple[Request, ...] = ()
    assigned_ids: bool = False

    def annotations(self) -> dict[str, str]:
        """Returns the annotations that record these defaults on the PVCs."""
        return {names.DEFAULTS_ANNOTATION: self.model_dump_json()} if self != NONE else {}


NONE = Defaults()


def is_new(world: ObservedState) -> bool:
    """Returns True if nothing exists yet from which the cluster's defaults could be read."""
    return world.statefulset is None and all(volume.terminating for volume in world.volumes)


def of(world: ObservedState) -> Defaults:
    """Returns the recorded defaults or, for a new cluster, those that `namespace_limits.new_defaults` chose."""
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
                continue  # An annotation that was edited by hand must not stop the reconcile.
    return NONE
