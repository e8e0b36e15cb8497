"""Builds the Secrets `<name>-admin` and `<name>-admin-copy`, which hold the cluster token for the peer port (2380).

* The key `token` holds the token that is sent with requests. During a rotation, members also accept `next` or
  `previous`. Each key is mounted as a file in the Pods.
* The token must be kept for as long as Pods use it. Generating a different token would lock the operator out.
* The copy has only the common labels. If a tool deletes objects by the operator's labels, the copy therefore survives.
"""

import base64
from collections.abc import Mapping

from oarlock.cluster.token import decode_token

from .. import names
from ..api.base import Manifest
from ..api.common_metadata import with_common
from ..state.observed import Cluster, ObservedState
from .common import build_child
from .mutations import matches

TOKEN, NEXT, PREVIOUS = "token", "next", "previous"


def build_secret(cluster: Cluster, tokens: Mapping[str, str], request: str = "") -> Manifest:
    """Returns the admin Secret. `request` is the value of the rotate-token annotation that was last handled."""
    manifest = build_child(
        cluster, "v1", "Secret", names.admin_secret(cluster.name), type="Opaque", data=_encode_tokens(tokens)
    )
    manifest["metadata"]["annotations"][names.ORIGIN_ANNOTATION] = cluster.scope
    if request:
        manifest["metadata"]["annotations"][names.ROTATE_ANNOTATION] = request
    return manifest


def build_copy(cluster: Cluster, live: Manifest) -> Manifest:
    manifest = build_child(
        cluster, "v1", "Secret", names.admin_copy(cluster.name), type="Opaque", data=_encode_tokens(tokens_in(live))
    )
    del manifest["metadata"]["labels"]
    manifest["metadata"] = with_common(manifest["metadata"], cluster.spec.common_metadata)
    manifest["metadata"]["annotations"][names.ORIGIN_ANNOTATION] = cluster.scope
    if request := request_of(live):
        manifest["metadata"]["annotations"][names.ROTATE_ANNOTATION] = request
    return manifest


def is_copy(live: Manifest | None) -> bool:
    """Returns True if `live` is the operator's copy of the admin Secret, not an unrelated Secret of that name."""
    return live is not None and names.DESIRED_ANNOTATION in live["metadata"].get("annotations", {})


def is_copy_current(world: ObservedState, live: Manifest) -> bool:
    """Returns True if the copy is up to date with the admin Secret `live`."""
    live_copy = world.children.get(f"Secret/{names.admin_copy(world.cluster.name)}")
    return matches(live_copy, build_copy(world.cluster, live))


def with_tokens(live: Manifest, tokens: Mapping[str, str], request: str) -> Manifest:
    """Returns the Secret `live` with `tokens` as its only data.

    Write the result with `replace`, so that all other keys are removed from the Secret.
    """
    meta = live["metadata"]
    annotations = {**meta.get("annotations", {}), **({names.ROTATE_ANNOTATION: request} if request else {})}
    return {**live, "metadata": {**meta, "annotations": annotations}, "data": _encode_tokens(tokens)}


def tokens_in(live: Manifest | None) -> dict[str, str]:
    """Returns the tokens in an admin Secret, by their key in the Secret.

    This function decodes the tokens with the same code that a member uses. A token that a member would reject is
    omitted.
    """
    tokens = {}
    for key in (TOKEN, NEXT, PREVIOUS):
        try:
            tokens[key] = decode_token(base64.b64decode((live or {}).get("data", {}).get(key, "")))
        except ValueError:
            continue
    return tokens


def request_of(live: Manifest | None) -> str:
    return str((live or {"metadata": {}})["metadata"].get("annotations", {}).get(names.ROTATE_ANNOTATION, ""))


def _encode_tokens(tokens: Mapping[str, str]) -> dict[str, str]:
    return {key: base64.b64encode(token.encode("ascii")).decode() for key, token in tokens.items()}
