"""Gives a new cluster TLS and authentication, unless its spec states otherwise. This module is pure.

The defaults are written into the spec, so that users see them, and so that an earlier operator obeys them. They cannot
be defaults of the CRD, because those would also apply to existing clusters. The operator applies only the empty
sections, and the API server fills in their fields. No field of them is therefore owned by the operator, and a later
server-side apply of `tls.mode` or `auth.enabled` causes no conflict. See safety rule 64 (secure defaults).
"""

from dataclasses import dataclass

from oarlock.wire.admin_models import State

from .. import names
from ..api.base import Manifest
from ..diagnosis.diagnose import Diagnosis, iter_statuses, list_foreign_claims
from ..resources.recorded_defaults import is_new
from ..state.observed import ObservedState


@dataclass(frozen=True, slots=True)
class WriteDefaults:
    """Add the missing security sections to the spec, provided that the RaftCluster has not changed."""

    manifest: Manifest


@dataclass(frozen=True, slots=True)
class MakeClientAdmin:
    """Create the administrator's Secret with a random token. `rules/auth.py` registers and maintains it."""


def plan_defaults(world: ObservedState, diagnosis: Diagnosis) -> WriteDefaults | None:
    """Returns the step that must precede everything else in a new cluster, if it is still needed."""
    cluster, spec = world.cluster, world.cluster.spec
    # The unused PVCs of an earlier RaftCluster may record the mode Permissive, which is weaker than the default.
    omits_tls = (cluster.stated_security or spec).tls is None
    needs_tls = omits_tls and (spec.tls is None or spec.tls.mode != "Required")
    # The certificates of a client CA have no tokens, so authentication would lock their clients out.
    needs = {"tls": needs_tls, "auth": spec.auth is None and spec.client_ca is None}
    sections: Manifest = {name: {} for name, is_needed in needs.items() if is_needed}
    has_existed = cluster.status.bootstrap is not None and bool(cluster.status.bootstrap.cluster_id)
    if not sections or has_existed or not (is_new(world) or _is_empty(world, diagnosis)):
        return None
    meta = {"name": cluster.name, "namespace": cluster.namespace, "resourceVersion": cluster.resource_version}
    return WriteDefaults({"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": meta, "spec": sections})


def _is_empty(world: ObservedState, diagnosis: Diagnosis) -> bool:
    """Returns True if the cluster is about to be bootstrapped on PVCs that existed before the RaftCluster did."""
    idle = {seen.pod.ordinal for seen, status in iter_statuses(world) if status.state is State.IDLE}
    return idle >= set(range(max(diagnosis.replicas, 1))) and not (diagnosis.initialised or list_foreign_claims(world))
