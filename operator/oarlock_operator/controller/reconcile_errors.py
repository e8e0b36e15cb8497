"""Explains the failures of a reconcile, and reports a reconcile that failed before it could write the status.

That report is built only from the error and the raw RaftCluster. The cluster is not interpreted, because doing so
may be what caused the failure. The report repeats the rest of the status, and uses the usual field manager. With a
separate manager, the previous release could not remove the conditions that it does not know.
"""

from datetime import datetime

import structlog
from pydantic import ValidationError

from .. import names
from ..admin_client import MemberError
from ..api.base import Manifest
from ..api.spec import Spec
from ..api.status import Condition, Status
from ..k8s.client import Kube, KubeError
from ..status import kstatus
from ..status.cluster_status import INTENT_FIELDS
from ..status.conditions import ConditionValue

log = structlog.get_logger(__name__)

REASON = "ReconcileError"
LASTING_SECONDS = 10.0  # API server errors are reported only after this long, because single requests sometimes fail.
LONGEST_ERROR = 1000  # characters
UNKNOWN = "The operator cannot examine the cluster. The cluster may still serve clients. See the condition Progressing."
KEPT_FIELDS = frozenset(field.alias for name, field in Status.model_fields.items() if name not in INTENT_FIELDS)


class FieldsOverridden(Exception):
    """The API server accepted a write, but stored other values. The message lists the fields."""


def is_conflict(error: Exception) -> bool:
    """Returns True if the API server rejected a write because another client had changed the object."""
    return isinstance(error, KubeError) and error.status == 409


def explain(activity: str, error: Exception) -> str:
    """Returns sentences that say what failed, why, and what to do. `activity` is the subject of the first sentence."""
    return f"{activity} failed: {describe(error)}. {_suggest_remedy(error)}"


def describe(error: Exception) -> str:
    """Returns the cause of a failure as a phrase that can follow "failed:"."""
    match error:
        case KubeError(status=0):
            return f"the API server did not respond ({_shorten(error.why)})"
        case KubeError():
            return f"the API server rejected a request ({error})"
        case FieldsOverridden():
            return f"an admission policy overrides {error}"
        case MemberError(status=0):  # The message already describes the cause.
            return _shorten(error.why)
        case MemberError():
            return f"the member rejected a request ({_shorten(error.why)})"
        case TimeoutError():
            return "it timed out"
    return f"the operator hit an unexpected error ({_shorten(f'{type(error).__name__}: {error}')})"


def _suggest_remedy(error: Exception) -> str:
    match error:
        case KubeError(status=0):
            return "Check that the API server is healthy and that the operator can reach it."
        case KubeError(status=401):
            return "Check the operator's credentials for the API server."
        case KubeError(status=403):
            return "Check the operator's RBAC permissions, and the namespace's quotas and admission policies."
        case KubeError(status=404 | 409):
            return "If this persists, check whether another controller changes or deletes the object."
        case KubeError(status=status) if status == 429 or status >= 500:
            return "Check the health of the API server and of its admission webhooks."
        case KubeError():
            return "Correct the spec, or the admission policy that rejects it."
        case FieldsOverridden():
            return "Exempt the object from that policy, or change the spec to agree with it."
        case MemberError(code="unreachable"):
            return f"Check the members' Pods, and that NetworkPolicies let the operator reach port {names.PEER_PORT}."
        case MemberError():
            return "If this persists, check the members' logs."
        case TimeoutError():
            return "Check whether the API server or the members are overloaded or unreachable."
    return "Report this error together with the traceback from the operator's log."


def _shorten(text: str) -> str:
    return " ".join(text.split())[:LONGEST_ERROR].rstrip(":.")


def build_conditions(raw: Manifest, error: Exception, now: datetime) -> list[Condition]:
    """Returns the conditions of a RaftCluster that cannot be reconciled."""
    before = [Condition.model_validate(condition) for condition in (raw.get("status") or {}).get("conditions") or ()]
    generation = raw["metadata"]["generation"]
    failed = f"{explain('The reconcile', error)} The operator retries at least every 30 seconds."
    outcome = kstatus.Pending(REASON, failed, kstatus.DEFAULT_GRACE_SECONDS)
    if why := _explain_invalid_spec(raw, error):
        outcome = kstatus.Pending("InvalidSpec", why, 0.0)
    values = (
        ConditionValue("Available", None, REASON, UNKNOWN),
        ConditionValue("Progressing", False, REASON, outcome.message),
        ConditionValue("Degraded", None, REASON, UNKNOWN),
    )
    return [
        *(
            kstatus.build_condition(value, kstatus.find_condition(before, value.type), generation, now)
            for value in values
        ),
        *kstatus.build_conditions(outcome, before, generation, now),
    ]


def _explain_invalid_spec(raw: Manifest, error: Exception) -> str:
    """Returns a message if the spec is invalid. It validates again, because `error` may be from an earlier spec."""
    if isinstance(error, ValidationError):
        try:
            Spec.model_validate(raw.get("spec", {}))
        except ValidationError as invalid:
            causes = (f"{'.'.join(('spec', *map(str, cause['loc'])))}: {cause['msg']}" for cause in invalid.errors())
            return f"The spec is invalid, so the operator changes nothing. Correct {'; '.join(causes)[:LONGEST_ERROR]}."
    return ""


async def report(kube: Kube, namespace: str, name: str, uid: str, error: Exception, now: datetime) -> list[Condition]:
    """Writes the error to the conditions, unless they already report it. A failure to write is only logged.

    Returns the conditions, or an empty list if the RaftCluster cannot be read.
    """
    conditions: list[Condition] = []
    try:
        raw = await kube.get(names.API_VERSION, names.KIND, namespace, name)
        if raw is None or raw["metadata"]["uid"] != uid:
            return []
        conditions, live = build_conditions(raw, error, now), raw.get("status") or {}
        desired = [condition.model_dump(by_alias=True) for condition in conditions]
        if any(condition not in (live.get("conditions") or ()) for condition in desired):
            meta = {key: raw["metadata"][key] for key in ("name", "namespace", "uid", "resourceVersion")}
            body = {key: value for key, value in live.items() if key in KEPT_FIELDS}
            body |= {"observedGeneration": raw["metadata"]["generation"], "conditions": desired}
            manifest = {"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": meta, "status": body}
            await kube.apply(manifest, manager=names.STATUS_MANAGER, subresource="status")
    except KubeError as failed:
        log.warning("reconcile_failed", cluster=name, why=explain("Writing the error to the status", failed))
    return conditions
