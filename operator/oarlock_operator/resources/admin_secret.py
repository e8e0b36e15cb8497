"""Secrets `<name>-admin` and `<name>-admin-copy`: the bearer tokens of everything on port 2380.

* `token` is the one that is sent. While it is replaced, `next` or `previous` is accepted too. Each is a file in
  the pods.
* A token lives as long as pods that know it: a new one beside them would lock the operator out.
* The copy has no labels, so that what deletes the first by its labels does not find it.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping

from oarlock.wire.token import decode_token

from .. import names
from ..state.observed import Cluster, Manifest, ObservedState
from .common import child, covers

TOKEN, NEXT, PREVIOUS = "token", "next", "previous"


def secret(cluster: Cluster, tokens: Mapping[str, str], request: str = "") -> Manifest:
    """`request`: the value of the annotation for which the token was replaced last."""
    made = child(cluster, "v1", "Secret", names.admin_secret(cluster.name), type="Opaque", data=_data(tokens))
    made["metadata"]["annotations"][names.ORIGIN_ANNOTATION] = cluster.scope
    if request:
        made["metadata"]["annotations"][names.ROTATE_ANNOTATION] = request
    return made


def copy_of(cluster: Cluster, live: Manifest) -> Manifest:
    made = child(cluster, "v1", "Secret", names.admin_copy(cluster.name), type="Opaque", data=_data(tokens_in(live)))
    del made["metadata"]["labels"]
    made["metadata"]["annotations"][names.ORIGIN_ANNOTATION] = cluster.scope
    if request := request_of(live):
        made["metadata"]["annotations"][names.ROTATE_ANNOTATION] = request
    return made


def is_copy(live: Manifest | None) -> bool:
    """Made by an operator, and not by somebody else under this name?"""
    return live is not None and names.DESIRED_ANNOTATION in live["metadata"].get("annotations", {})


def copied(world: ObservedState, live: Manifest) -> bool:
    """Is what this admin Secret holds in its copy?"""
    there = world.children.get(f"Secret/{names.admin_copy(world.cluster.name)}")
    return there is not None and covers(there, copy_of(world.cluster, live))


def with_tokens(live: Manifest, tokens: Mapping[str, str], request: str) -> Manifest:
    """The Secret as it was read, with these tokens and no others, whoever wrote them: to be replaced as a whole."""
    meta = live["metadata"]
    annotations = {**meta.get("annotations", {}), **({names.ROTATE_ANNOTATION: request} if request else {})}
    return {**live, "metadata": {**meta, "annotations": annotations}, "data": _data(tokens)}


def tokens_in(live: Manifest | None) -> dict[str, str]:
    """By key, as the members read them from their files; what they refuse is not in it."""
    found = {}
    for key in (TOKEN, NEXT, PREVIOUS):
        try:
            found[key] = decode_token(base64.b64decode((live or {}).get("data", {}).get(key, "")))
        except ValueError:
            continue
    return found


def request_of(live: Manifest | None) -> str:
    return str((live or {"metadata": {}})["metadata"].get("annotations", {}).get(names.ROTATE_ANNOTATION, ""))


def _data(tokens: Mapping[str, str]) -> dict[str, str]:
    return {key: base64.b64encode(token.encode("ascii")).decode() for key, token in tokens.items()}
