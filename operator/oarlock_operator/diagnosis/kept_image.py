"""Keeps a cluster in the repository that was the default up to 0.4.0, until the user chooses one. This module is pure.

The charts do the same by looking up the installed objects. `kubectl apply` and `helm template` cannot, so they pass
the current default to an existing cluster, whose Nodes may not have the image under that name.

* A repository that the user chose always applies, and so does a tag.
* If the user chose neither, the tag is kept too. A Node would pull a missing tag from Docker Hub.
"""

from oarlock.version import __version__

from .. import names
from ..resources.statefulset import read_requested_image
from ..state.observed import ObservedState

FORMER_REPOSITORY = "oarlock/node"
REASON = "ImageKept"


def find_kept_image(world: ObservedState) -> str:
    """Returns the image that the members run instead of the requested one, or an empty string."""
    cluster = world.cluster
    if cluster.spec.image:
        may_keep = cluster.annotations.get(names.KEEP_REPOSITORY_ANNOTATION) == "true"
    else:
        may_keep = world.keeps_repositories
    if not may_keep or not (current := find_current_image(world)).startswith(f"{FORMER_REPOSITORY}:"):
        return ""
    tag = (cluster.spec.image or world.default_image).rpartition("/")[2].partition(":")[2]
    return current if not cluster.spec.image and tag == __version__ else f"{FORMER_REPOSITORY}:{tag or 'latest'}"


def explain(world: ObservedState) -> str:
    """Returns a warning if the cluster keeps its repository, or an empty string."""
    if not (kept := find_kept_image(world)):
        return ""
    setting = "image.repository in the cluster's chart" if world.cluster.spec.image else "spec.image"
    return (
        f"The members keep the image {kept}, because their Nodes may not have it under another name. A Node that "
        "lacks the image pulls it from an account on Docker Hub that does not belong to this project. Make the image "
        f"available under another name, and set {setting} accordingly."
    )


def find_current_image(world: ObservedState) -> str:
    """Returns the image of the StatefulSet or else of the Pods, or an empty string if neither exists."""
    if (live := world.statefulset or world.last_statefulset) is not None:
        return read_requested_image(live)
    return world.pods[0].image if world.pods else ""
