"""Defines the TLS stage of a Pod: whether it serves plain HTTP, TLS, or both.

The annotation `oarlock.dev/tls` on each Pod records the stage that the Pod was created with.
"""

from enum import StrEnum
from typing import Any

from .. import names
from ..api.spec import Tls


class TlsStage(StrEnum):
    PLAIN = ""
    BOTH = "Both"  # Ports 2379 and 2380 accept both protocols. Members start with http URLs.
    PERMISSIVE = "Permissive"  # Port 2379 accepts both protocols. Members use only TLS with each other.
    REQUIRED = "Required"

    @property
    def scheme(self) -> str:
        """The URL scheme (`http` or `https`) in a member's startup settings during this TLS stage."""
        return "https" if self in (TlsStage.PERMISSIVE, TlsStage.REQUIRED) else "http"


def stage_of_template(template: dict[str, Any]) -> TlsStage:
    """Returns the stage of a Pod or a Pod template."""
    annotations = template.get("metadata", {}).get("annotations") or {}
    return TlsStage(annotations.get(names.TLS_ANNOTATION, ""))


def stage_of_spec(tls: Tls | None) -> TlsStage:
    """Returns the TLS stage that the Pods will have once the migration to `spec.tls` is complete."""
    return TlsStage.PLAIN if tls is None or tls.mode == "Off" else TlsStage(tls.mode)
