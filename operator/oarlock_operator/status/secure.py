"""Computes the condition Secure from the protections that the members enforce. This module is pure.

The condition is True if every member requires TLS and a credential. It never affects Degraded or Reconciling, so that
deployments of an existing open cluster keep passing.
"""

from functools import partial

from ..api.security import Security, list_filled_fields
from ..diagnosis.diagnose import Diagnosis, iter_statuses
from ..state.observed import Cluster, ObservedState
from ..state.tls_stage import TlsStage, stage_of_spec
from . import kstatus
from .conditions import ConditionValue
from .verdicts import join

SECURE = "Secure"
_GUIDE = 'Follow "Secure an existing cluster" in docs/run/security.md'
_make_condition = partial(ConditionValue, SECURE)


def report_secure(world: ObservedState, diagnosis: Diagnosis) -> ConditionValue:
    """Without a leader, the condition keeps its value, because only the leader's replicated state is up to date."""
    leading = diagnosis.leader.status if diagnosis.leader is not None else None
    if leading is None:
        return _keep_condition(world.cluster)
    spec = world.cluster.spec
    needs_credential = leading.access_rights or all(status.client_authorities for _, status in iter_statuses(world))
    needs_tls = all(pod.tls_stage is TlsStage.REQUIRED for pod in world.pods)
    if needs_credential and needs_tls:
        reason, message = "Secured", "Every client needs TLS and a credential."
    elif not needs_credential and (spec.authenticates or spec.client_ca is not None):
        reason, message = "Securing", "The members do not require a credential yet."
    elif not needs_credential and spec.auth is None and not leading.auth_opted_out:
        reason = "Open"
        message = (
            f"Anyone who can reach the client port can read and change all data. {_GUIDE}, or set spec.auth.enabled to "
            "false to confirm that the cluster is open on purpose."
        )
    elif not needs_tls and stage_of_spec(spec.tls) is TlsStage.REQUIRED:
        reason, message = "Securing", "Not every member requires TLS yet."
    elif needs_credential and spec.tls is None:
        reason = "Plaintext"
        message = (
            f"Tokens and data cross the network unencrypted. {_GUIDE}, or set spec.tls.mode to Off to confirm that "
            "this is on purpose."
        )
    else:
        waived = [name for name, is_on in (("TLS", needs_tls), ("a credential", needs_credential)) if not is_on]
        reason, message = "OptedOut", f"As requested, clients can connect without {' or '.join(waived)}."
    return _make_condition(reason == "Secured", reason, join(message, _describe_filled_fields(world.cluster)))


def _keep_condition(cluster: Cluster) -> ConditionValue:
    before = kstatus.find_condition(cluster.status.conditions, SECURE)
    if before is None or before.status == "Unknown":
        return _make_condition(None, "NoLeaderYet", "The operator has not found a leader that reports its settings.")
    return _make_condition(before.status == "True", before.reason, before.message)


def _describe_filled_fields(cluster: Cluster) -> str:
    effective = Security.of(cluster.spec)
    if not (paths := list_filled_fields(cluster.stated_security or effective, effective)):
        return ""
    return (
        f"The spec omits {', '.join(paths)}, so the earlier settings in status.security still apply. Only an explicit "
        "value changes them."
    )
