"""What a pod speaks: plain HTTP, TLS, or both. It stands on each pod (`oarlock.dev/tls`), as it was made."""

from __future__ import annotations

from enum import StrEnum
from typing import Any

from .. import names
from ..api.spec import Tls


class TlsStage(StrEnum):
    PLAIN = ""
    BOTH = "Both"  # on ports 2379 and 2380; the URLs are http still, or again
    PERMISSIVE = "Permissive"  # on port 2379; members speak TLS alone with each other
    REQUIRED = "Required"

    @property
    def scheme(self) -> str:
        """Of the URLs with which a member is started."""
        return "https" if self in (TlsStage.PERMISSIVE, TlsStage.REQUIRED) else "http"


def of_template(template: dict[str, Any]) -> TlsStage:
    """Of a pod, or of the template of pods."""
    annotations = template.get("metadata", {}).get("annotations") or {}
    return TlsStage(annotations.get(names.TLS_ANNOTATION, ""))


def of_spec(tls: Tls | None) -> TlsStage:
    """What is asked for in the end."""
    return TlsStage.PLAIN if tls is None or tls.mode == "Off" else TlsStage(tls.mode)
