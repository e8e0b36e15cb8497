"""Computes `RaftUser.status`, which has the single condition Ready, from the observed state. This module is pure."""

from __future__ import annotations

from datetime import datetime
from functools import partial

from .. import names
from ..api.base import Manifest
from ..api.user import UserCondition, UserStatus
from ..planner.rules.auth import is_accepted, is_registered
from ..resources.client_secrets import is_name_taken, is_up_to_date
from ..state.observed import ObservedState
from ..state.users import ObservedAuth, User
from .cluster_status import build_condition
from .conditions import ConditionValue


def build_status(world: ObservedState, access: ObservedAuth, user: User, now: datetime) -> UserStatus:
    """Returns the user's new status, or its current status if this reconcile has no new information."""
    condition = report_ready(world, access, user)
    return user.status if condition is None else build_from_condition(user, condition, now)


def build_from_condition(user: User, condition_value: ConditionValue, now: datetime) -> UserStatus:
    """Returns a RaftUser status whose only condition is `condition_value`."""
    before = next((condition for condition in user.status.conditions if condition.type == condition_value.type), None)
    user_condition = UserCondition.model_validate(
        build_condition(condition_value, before, user.generation, now).model_dump()
    )
    return UserStatus(observed_generation=user.generation, conditions=(user_condition,))


def build_manifest(user: User, desired: UserStatus) -> Manifest:
    """Returns the manifest to apply to the status subresource."""
    meta = {"name": user.name, "namespace": user.namespace, "uid": user.uid}
    body = desired.model_dump(mode="json", by_alias=True)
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
    if why := access.failures.get(user.key):
        return report_failure(why)
    if user.key not in access.secrets:
        return None
    live = access.secrets[user.key]
    if is_name_taken(cluster, user, live):
        return make_condition(False, "SecretTaken", _explain_name_taken(user, live or {}))
    if is_up_to_date(world, user, live) and is_registered(user, live, access):
        off = cluster.spec.auth is not None and not cluster.spec.auth.enabled
        rest = f" RaftCluster {where} does not require tokens yet, because spec.auth.enabled is false." if off else ""
        return make_condition(
            True,
            "TokenIssued",
            f"Secret {user.name} holds the endpoint and a token with the requested permissions.{rest}",
        )
    return make_condition(
        False, "TokenPending", "The new or changed token has not been registered with the members yet."
    )


def report_failure(why: str) -> ConditionValue:
    make_condition = partial(ConditionValue, "Ready")
    return make_condition(False, "TokenNotIssued", f"{why} The operator retries every minute.")


def _explain_name_taken(user: User, live: Manifest) -> str:
    owners = live["metadata"].get("ownerReferences") or []
    if any((owner["kind"], owner["name"]) == (names.USER_KIND, user.name) for owner in owners):
        return f"Secret {user.name} belongs to an earlier RaftUser of this name, and is being deleted with it."
    what = f"Secret {user.name} already exists and belongs to something else"
    return f"{what}. Delete it, or give the RaftUser a different name."
