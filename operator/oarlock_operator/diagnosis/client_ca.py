"""Checks that the client CA in `spec.tls.clientCA` is usable, and that the members enforce it. This module is pure.

The Pod template passes the client CA as an argument, not as an environment variable. An image that is too old rejects
the unknown argument and exits. An environment variable would be unsafe, because such an image would ignore it and serve
clients without checking their certificates.
"""

from __future__ import annotations

import base64
import binascii
from functools import lru_cache
from typing import Final

from cryptography.exceptions import UnsupportedAlgorithm

from oarlock.tls import pem
from oarlock.tls.checks import overlaps

from ..api.base import Manifest
from ..api.spec import ClientCa
from ..resources.statefulset import read_requested_image
from ..state.observed import ObservedState
from .kept_image import find_kept_image

UNUSABLE: Final = "ClientCAUnusable"
NOT_ENFORCED: Final = "ClientCANotEnforced"
_USAGE_ERROR: Final = "exit code 2"  # A member exits with this code if it does not know an argument.


def find_obstacle(world: ObservedState) -> str:
    """Returns a sentence that explains why a member would not start with the client CA, or an empty string."""
    if world.cluster.spec.client_ca is None:
        return ""
    return _explain_unusable(world) or (_explain_too_old(world) if _runs_old_image(world) else "")


def find_problem(world: ObservedState) -> tuple[str, str] | None:
    """Returns a condition reason and message if the client CA is unusable, or if a member does not enforce it."""
    if world.cluster.spec.client_ca is None:
        return None
    unverifying_pods = [
        observation.pod.name
        for observation in world.observations
        if observation.status is not None and not observation.status.client_authorities
    ]
    effect = f"Client certificates are not verified by {', '.join(unverifying_pods)}." if unverifying_pods else ""
    if why := _explain_unusable(world):
        return UNUSABLE, f"{why} {effect}".strip()
    if _runs_old_image(world) or _rejected_the_argument(world):
        return NOT_ENFORCED, f"{_explain_too_old(world)} {effect}".strip()
    if unverifying_pods:
        return (
            NOT_ENFORCED,
            f"{effect} A change to spec.tls.clientCA takes effect after a rolling update; see the condition "
            "Progressing.",
        )
    return None


def _explain_too_old(world: ObservedState) -> str:
    return (
        f"The image {_resolve_image(world)} does not support spec.tls.clientCA, so set spec.image to a newer release."
    )


def _resolve_image(world: ObservedState) -> str:
    return find_kept_image(world) or world.cluster.spec.image or world.default_image


def _runs_old_image(world: ObservedState) -> bool:
    """Returns True if the members already run the requested image, and that image does not support a client CA."""
    statuses = [observation.status for observation in world.observations if observation.status is not None]
    if world.statefulset is None or not statuses or world.cluster.status.operation is not None:
        return False
    image = read_requested_image(world.statefulset)
    return image == _resolve_image(world) and all(status.client_authorities is None for status in statuses)


def _rejected_the_argument(world: ObservedState) -> bool:
    rollout = world.cluster.status.rollout
    if rollout is not None and rollout.failed_reason.endswith(_USAGE_ERROR):
        return True
    return any(pod.crash is not None and pod.crash.why == _USAGE_ERROR and not pod.ready for pod in world.pods)


def _explain_unusable(world: ObservedState) -> str:
    source = world.cluster.spec.client_ca
    assert source is not None
    subject = f"{source.kind} {source.name} (spec.tls.clientCA)"
    if world.client_ca is None:
        return f"{subject} does not exist, so create it."
    content = _read_content(source, world.client_ca)
    if content is None:
        return f"{subject} has no key {source.key}, so add that key or set spec.tls.clientCA.key."
    members = (world.certificate or {}).get("data") or {}
    own = b"\n".join(_decode_base64(members.get(key) or "") for key in ("tls.crt", "ca.crt")).strip()
    return _explain_rejection(f"The key {source.key} of {subject}", content, own)


@lru_cache(maxsize=1024)
def _explain_rejection(subject: str, content: bytes, members_certificates: bytes) -> str:
    try:
        shared = overlaps(pem.certificates(content, subject), members_certificates)
    except pem.TlsError as error:
        return f"{error}."
    except (ValueError, UnsupportedAlgorithm):
        return f"{subject} contains a certificate that is damaged or has an unsupported type of key."
    return (
        f"{subject} would make the members' own certificate a valid client certificate. To avoid this, use a separate "
        "CA for clients."
        if shared
        else ""
    )


def _read_content(source: ClientCa, live: Manifest) -> bytes | None:
    data = live.get("data") or {}
    if source.kind == "ConfigMap" and source.key in data:
        return str(data[source.key]).encode()
    encoded = (data if source.kind == "Secret" else live.get("binaryData") or {}).get(source.key)
    return None if encoded is None else _decode_base64(encoded)


def _decode_base64(text: str) -> bytes:
    try:
        return base64.b64decode(text)
    except binascii.Error:
        return b""
