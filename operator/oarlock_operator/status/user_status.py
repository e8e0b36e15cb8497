"""Computes `RaftUser.status`, which has the single condition Ready, from the observed state. This module is pure."""

from __future__ import annotations

from datetime import datetime
from functools import partial

from .. import names
from ..api.base import Manifest
from ..api.user import UserCondition, UserStatus
from ..planner.rules.auth import accepted, registered
from ..resources.client_secrets import is_right, taken
from ..state.observed import ObservedState
from ..state.users import ObservedAuth, User
from .cluster_status import condition
from .conditions import ConditionValue


def status(world: ObservedState, access: ObservedAuth, user: User, now: datetime) -> UserStatus:
    """Returns the user's new status, or its current status if this reconcile has no new information."""
    found = ready(world, access, user)
    return user.status if found is None else of(user, found, now)


def of(user: User, found: ConditionValue, now: datetime) -> UserStatus:
    """Returns a RaftUser status whose only condition is `found`."""
    before = next((one for one in user.status.conditions if one.type == found.type), None)
    made = UserCondition.model_validate(condition(found, before, user.generation, now).model_dump())
    return UserStatus(observed_generation=user.generation, conditions=(made,))


def manifest(user: User, wanted: UserStatus) -> Manifest:
    """Returns the manifest to apply to the status subresource."""
    meta = {"name": user.name, "namespace": user.namespace, "uid": user.uid}
    body = wanted.model_dump(mode="json", by_alias=True)
    return {"apiVersion": names.API_VERSION, "kind": names.USER_KIND, "metadata": meta, "status": body}


def ready(world: ObservedState, access: ObservedAuth, user: User) -> ConditionValue | None:
    """Returns the condition Ready, which is True if the user's Secret is correct and its token is registered.

    Returns None if this reconcile did not read the user's Secret.
    """
    cluster = world.cluster
    say, where = partial(ConditionValue, "Ready"), f"{cluster.namespace}/{cluster.name}"
    if not accepted(cluster, user):
        return say(
            False,
            "NotAccepted",
            f"RaftCluster {where} does not accept RaftUsers from namespace {user.namespace}. Ask its administrator to "
            "add the namespace to spec.auth.userNamespaces.",
        )
    if why := access.failures.get(user.key):
        return failed(why)
    if user.key not in access.secrets:
        return None
    live = access.secrets[user.key]
    if taken(cluster, user, live):
        return say(False, "SecretTaken", _taken(user, live or {}))
    if is_right(world, user, live) and registered(user, live, access):
        off = cluster.spec.auth is not None and not cluster.spec.auth.enabled
        rest = f" RaftCluster {where} does not require tokens yet, because spec.auth.enabled is false." if off else ""
        return say(
            True,
            "TokenIssued",
            f"Secret {user.name} holds the endpoint and a token with the requested permissions.{rest}",
        )
    return say(False, "TokenPending", "The new or changed token has not been registered with the members yet.")


def failed(why: str) -> ConditionValue:
    say = partial(ConditionValue, "Ready")
    return say(False, "TokenNotIssued", f"{why} The operator retries every minute.")


def _taken(user: User, live: Manifest) -> str:
    owners = live["metadata"].get("ownerReferences") or []
    if any((owner["kind"], owner["name"]) == (names.USER_KIND, user.name) for owner in owners):
        return f"Secret {user.name} belongs to an earlier RaftUser of this name, and is being deleted with it."
    what = f"Secret {user.name} already exists and belongs to something else"
    return f"{what}. Delete it, or give the RaftUser a different name."
