"""Reports a reconcile that failed before it could write the status.

The report is built only from the error and the raw RaftCluster. The RaftCluster is not parsed or interpreted, because
doing so may be what caused the failure. The report uses its own field manager, so the rest of the status is kept. The
next successful reconcile overwrites the report.
"""

from __future__ import annotations

from datetime import datetime

import structlog

from .. import names
from ..api.base import Manifest
from ..k8s.client import Kube, KubeError

log = structlog.get_logger(__name__)

MANAGER = "oarlock-operator-failure"
REASON = "ReconcileError"
LASTING_SECONDS = 10.0  # API server errors are reported only after this long, because single requests sometimes fail.
LONGEST_ERROR = 1000  # characters
UNKNOWN = "The operator cannot examine the cluster. The cluster may still serve clients. See the condition Progressing."


def describe(error: Exception) -> str:
    """Returns the cause of a failure as a phrase that can follow "failed:"."""
    if isinstance(error, KubeError):
        return f"a request to the API server was not successful ({error})"
    if isinstance(error, TimeoutError):
        return "it timed out"
    text = " ".join(f"{type(error).__name__}: {error}".split())[:LONGEST_ERROR].rstrip(":")
    return f"the operator hit an unexpected error ({text}); its log has the traceback"


def build_conditions(raw: Manifest, error: Exception, now: datetime) -> list[Manifest]:
    """Returns the conditions of a RaftCluster that cannot be reconciled."""
    before = {condition["type"]: condition for condition in (raw.get("status") or {}).get("conditions") or ()}
    failed = f"The reconcile failed: {describe(error)}. The operator retries at least every 30 seconds."
    conditions = []
    for type_, value, message in (
        ("Available", "Unknown", UNKNOWN),
        ("Progressing", "False", failed),
        ("Degraded", "Unknown", UNKNOWN),
    ):
        old = before.get(type_, {})
        since = old["lastTransitionTime"] if old.get("status") == value else now.strftime("%Y-%m-%dT%H:%M:%SZ")
        times = {"observedGeneration": raw["metadata"]["generation"], "lastTransitionTime": since}
        conditions.append({"type": type_, "status": value, "reason": REASON, "message": message, **times})
    return conditions


async def report(kube: Kube, namespace: str, name: str, uid: str, error: Exception, now: datetime) -> None:
    """Writes the error to the conditions, unless they already report it. A failure to write is only logged."""
    try:
        raw = await kube.get(names.API_VERSION, names.KIND, namespace, name)
        if raw is None or raw["metadata"]["uid"] != uid:
            return
        desired, live = build_conditions(raw, error, now), (raw.get("status") or {}).get("conditions") or ()
        if any(condition not in live for condition in desired):
            meta = {"name": name, "namespace": namespace, "uid": uid}
            body = {"observedGeneration": raw["metadata"]["generation"], "conditions": desired}
            manifest = {"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": meta, "status": body}
            await kube.apply(manifest, manager=MANAGER, subresource="status")
    except KubeError as failed:
        log.warning("reconcile_failed", cluster=name, why=f"Writing the error to the status failed: {failed}")
