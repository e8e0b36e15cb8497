"""Checks that the client CA in `spec.tls.clientCA` is usable, and that the members enforce it. This module is pure.

The Pod template passes the client CA as an argument, not as an environment variable. A member that does not know the
argument exits, whereas it would ignore a variable and serve clients without checking their certificates.
"""

import base64
import binascii
from functools import lru_cache
from typing import Final

from cryptography.exceptions import UnsupportedAlgorithm

from oarlock.tls import pem
from oarlock.tls.checks import overlaps

from ..api.base import Manifest
from ..api.spec import ClientCa
from ..state.observed import ObservedState

UNUSABLE: Final = "ClientCAUnusable"
NOT_ENFORCED: Final = "ClientCANotEnforced"


def find_obstacle(world: ObservedState) -> str:
    """Returns a sentence that explains why a member would not start with the client CA, or an empty string."""
    if world.cluster.spec.client_ca is None:
        return ""
    return _explain_unusable(world)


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
    if unverifying_pods:
        return (
            NOT_ENFORCED,
            f"{effect} A change to spec.tls.clientCA takes effect after a rolling update; see the condition "
            "Progressing.",
        )
    return None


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
    except ValueError, UnsupportedAlgorithm:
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
