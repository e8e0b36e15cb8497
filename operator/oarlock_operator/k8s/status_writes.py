"""Writes a status even if the installed CRD is older than the operator.

Server-side apply does not prune a field that the CRD lacks. It rejects the whole request. This module is only for
observations, because the operator must not act on a recorded intent that was not stored completely.
"""

import re
from typing import Any

import structlog

from .. import names
from ..api.base import Manifest
from .client import Kube, KubeError

log = structlog.get_logger(__name__)

_UNDECLARED = re.compile(r"\.(status\.\S+): field not declared in schema")
_LIST_ITEM = re.compile(r"\[[^]]*]")


async def apply_status(kube: Kube, manifest: Manifest) -> Manifest:
    """Applies the status without the fields that the CRD lacks, and returns the stored object. Raises KubeError."""
    while True:
        try:
            return await kube.apply(manifest, manager=names.STATUS_MANAGER, subresource="status")
        except KubeError as error:
            match = _UNDECLARED.search(_LIST_ITEM.sub("", error.why))
            if match is None or (reduced := _omit(manifest, match[1].split("."))) == manifest:
                raise
            why = f"the installed CRD lacks {match[1]}; upgrade the CRDs, and then restart the operator"
            log.warning("crd_outdated", cluster=manifest["metadata"]["name"], why=why)
            manifest = reduced


def _omit(value: Any, path: list[str]) -> Any:
    """Returns a copy without the field at `path`. The path applies to every item of a list."""
    if isinstance(value, list):
        return [_omit(item, path) for item in value]
    return {key: _omit(item, path[1:]) if key == path[0] else item for key, item in value.items() if [key] != path}
