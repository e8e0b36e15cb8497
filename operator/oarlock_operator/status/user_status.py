"""Computes `RaftUser.status` from the observed state. This module is pure."""

from datetime import datetime
from functools import partial

from .. import names
from ..api.base import Manifest
from ..api.user import UserCondition, UserStatus
from ..planner import user_certificates
from ..planner.rules.auth import is_accepted, is_certificate_registered, is_registered
from ..resources.client_secrets import certificate_in, certificate_name_in, is_name_taken, is_up_to_date, read_rotation
from ..state.observed import ObservedState
from ..state.users import ObservedAuth, User
from . import kstatus
from .conditions import ConditionValue

GRACE_SECONDS = {
    **dict.fromkeys(
        ("AuthNotConfigured", "NotAccepted", "SecretTaken", "CertificateUnavailable"), kstatus.DEFAULT_GRACE_SECONDS
    ),
    "TokenNotIssued": 150.0,  # This allows for a retry, because an election can make one attempt fail.
    "ClusterStalled": 0.0,
}
"""The grace period of each reason of Ready that stalls a RaftUser."""


def build_status(world: ObservedState, access: ObservedAuth, user: User, now: datetime) -> UserStatus:
    """Returns the user's new status, or its current status if this reconcile has no new information."""
    condition = report_ready(world, access, user)
    if condition is None:
        return user.status
    status = build_from_condition(user, condition, now)
    handled = read_rotation(access.secrets.get(user.key)).get(names.ROTATE_ANNOTATION)
    return status.model_copy(update={"rotate_token": handled}) if condition.status else status


def build_from_condition(user: User, condition_value: ConditionValue, now: datetime) -> UserStatus:
    """Returns the RaftUser status for a condition Ready, or for a condition Reconciling that takes its place."""
    before = user.status.conditions
    if condition_value.type == kstatus.RECONCILING:
        previous = kstatus.find_condition(before, kstatus.RECONCILING)
        conditions = [kstatus.build_condition(condition_value, previous, user.generation, now)]
    else:
        conditions = kstatus.build_with_ready(condition_value, GRACE_SECONDS, before, user.generation, now)
    return UserStatus(
        observed_generation=user.generation,
        rotate_token=user.status.rotate_token,
        conditions=tuple(UserCondition.model_validate(condition.model_dump()) for condition in conditions),
    )


def is_ready(user: User) -> bool:
    return any(condition.type == "Ready" and condition.status == "True" for condition in user.status.conditions)


def build_manifest(user: User, desired: UserStatus) -> Manifest:
    """Returns the manifest to apply to the status subresource."""
    meta = {"name": user.name, "namespace": user.namespace, "uid": user.uid}
    body = desired.model_dump(mode="json", by_alias=True, exclude_none=True)
    return {"apiVersion": names.API_VERSION, "kind": names.USER_KIND, "metadata": meta, "status": body}


def report_ready(world: ObservedState, access: ObservedAuth, user: User) -> ConditionValue | None:
    """Returns the condition Ready, which is True if the user's Secret is correct and its token is registered.

    Returns None if this reconcile did not read the user's Secret.
    """
    cluster = world.cluster
    make_condition, where = partial(ConditionValue, "Ready"), f"{cluster.namespace}/{cluster.name}"
    if not is_accepted(cluster, user):
        return make_condition(
            False,
            "NotAccepted",
            f"RaftCluster {where} does not accept RaftUsers from namespace {user.namespace}. Ask its administrator to "
            "add the namespace to spec.auth.userNamespaces.",
        )
    if cluster.spec.auth is None:
        return _report_kept_token(world, access, user) if user.key in access.secrets else None
    if why := access.failures.get(user.key):
        return report_failure(why)
    if user.key not in access.secrets:
        return None
    live = access.secrets[user.key]
    if is_name_taken(cluster, user, live):
        return make_condition(False, "SecretTaken", _explain_name_taken(user, live or {}))
    if is_up_to_date(world, user, live) and is_registered(user, live, access):
        if user.spec.client_certificate and (problem := _find_certificate_problem(world, access, user)):
            return make_condition(False, *problem)
        credentials = ", a token and a client certificate" if user.spec.client_certificate else " and a token"
        off = cluster.spec.auth is not None and not cluster.spec.auth.enabled
        rest = f" RaftCluster {where} does not require tokens yet, because spec.auth.enabled is false." if off else ""
        return make_condition(
            True,
            "TokenIssued",
            f"Secret {user.name} holds the endpoint{credentials} with the requested permissions.{rest}",
        )
    before = kstatus.find_condition(user.status.conditions, "Ready")
    if before is not None and (before.reason, before.observed_generation) == ("TokenNotIssued", user.generation):
        return make_condition(False, before.reason, before.message)  # A retry must not restart the grace period.
    return make_condition(
        False, "TokenPending", "The new or changed token has not been registered with the members yet."
    )


def report_unconfigured(user: User) -> ConditionValue:
    make_condition, where = partial(ConditionValue, "Ready"), "/".join(user.cluster)
    why = f"RaftCluster {where} has no spec.auth, so the operator neither issues nor changes its tokens."
    return make_condition(False, "AuthNotConfigured", f"{why} Set spec.auth there.")


def _report_kept_token(world: ObservedState, access: ObservedAuth, user: User) -> ConditionValue:
    """Returns the condition Ready for a cluster whose `spec.auth` was removed."""
    make_condition, live = partial(ConditionValue, "Ready"), access.secrets[user.key]
    has_token = not is_name_taken(world.cluster, user, live) and is_registered(user, live, access)
    if not has_token or (user.spec.client_certificate and _find_certificate_problem(world, access, user)):
        return report_unconfigured(user)
    return make_condition(
        True,
        "TokenKept",
        f"The credentials in Secret {user.name} still work. RaftCluster {world.cluster.scope} has no spec.auth, so the "
        "operator neither updates nor renews them.",
    )


def _find_certificate_problem(world: ObservedState, access: ObservedAuth, user: User) -> tuple[str, str] | None:
    """Returns a reason and a message unless every responding member accepts the user's certificate."""
    cluster, live = world.cluster, access.secrets[user.key]
    if why := user_certificates.explain_unavailable(world):
        return "CertificateUnavailable", f"The token works, but a client certificate is not available. {why}"
    pair, name = certificate_in(cluster, user, live), certificate_name_in(cluster, user, live)
    if pair is None or not user_certificates.is_valid(world, pair) or not is_certificate_registered(user, name, access):
        return "CertificatePending", "The client certificate has not been issued and registered with the members yet."
    if rejecting := user_certificates.list_rejecting_members(world, pair):
        stalled = kstatus.find_condition(cluster.status.conditions, kstatus.STALLED)
        if stalled is not None and stalled.status == "True":  # Helm waits as long as any object is reconciling.
            why = f"The members have not loaded the certificate's CA, and RaftCluster {cluster.scope} is stalled."
            return "CertificateUnavailable", f"{why} See that cluster's conditions."
        return (
            "CertificatePending",
            f"The certificate's CA has not been loaded by {', '.join(rejecting)} yet. This takes up to two minutes, or "
            f"until the rolling update of RaftCluster {cluster.scope} has finished.",
        )
    return None


def report_failure(why: str) -> ConditionValue:
    make_condition = partial(ConditionValue, "Ready")
    return make_condition(False, "TokenNotIssued", f"{why} The operator retries every minute.")


def _explain_name_taken(user: User, live: Manifest) -> str:
    owners = live["metadata"].get("ownerReferences") or []
    if any((owner["kind"], owner["name"]) == (names.USER_KIND, user.name) for owner in owners):
        return f"Secret {user.name} belongs to an earlier RaftUser of this name, and is being deleted with it."
    if any(owner["kind"] == names.KIND for owner in owners):
        return f"Secret {user.name} belongs to a RaftCluster, which needs it. Give the RaftUser a different name."
    what = f"Secret {user.name} already exists and belongs to something else"
    return f"{what}. Give the RaftUser a different name, or delete the Secret if nothing uses it."
