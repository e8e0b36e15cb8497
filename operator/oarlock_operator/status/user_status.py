"""`RaftUser.status`: one condition, Ready, as a pure function of what was seen. Written only when it changed."""

from __future__ import annotations

from datetime import datetime
from functools import partial

from .. import names
from ..api.user import UserCondition, UserStatus
from ..planner.rules.auth import accepted, registered
from ..resources.client_secrets import is_right, taken
from ..state.observed import ObservedState
from ..state.users import Manifest, ObservedAuth, User
from .cluster_status import condition
from .conditions import ConditionValue


def status(world: ObservedState, access: ObservedAuth, user: User, now: datetime) -> UserStatus:
    """As it stands, where nothing new is known."""
    found = ready(world, access, user)
    return user.status if found is None else of(user, found, now)


def of(user: User, found: ConditionValue, now: datetime) -> UserStatus:
    """Returns the status with this condition."""
    before = next((one for one in user.status.conditions if one.type == found.type), None)
    made = UserCondition.model_validate(condition(found, before, user.generation, now).model_dump())
    return UserStatus(observed_generation=user.generation, conditions=(made,))


def manifest(user: User, wanted: UserStatus) -> Manifest:
    """What to apply to the status subresource."""
    meta = {"name": user.name, "namespace": user.namespace, "uid": user.uid}
    body = wanted.model_dump(mode="json", by_alias=True)
    return {"apiVersion": names.API_VERSION, "kind": names.USER_KIND, "metadata": meta, "status": body}


def ready(world: ObservedState, access: ObservedAuth, user: User) -> ConditionValue | None:
    """True: its Secret is right, and the members know the token in it. None: nobody has looked."""
    cluster = world.cluster
    say, where = partial(ConditionValue, "Ready"), f"{cluster.namespace}/{cluster.name}"
    if not accepted(cluster, user):
        return say(
            False,
            "NotAccepted",
            f"RaftCluster {where} takes no RaftUsers from namespace {user.namespace}: whoever runs it can add that to "
            "its spec.auth.userNamespaces.",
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
        rest = f" RaftCluster {where} does not ask for tokens yet: its spec.auth.enabled is false." if off else ""
        return say(True, "TokenIssued", f"Secret {user.name} holds the endpoint, and a token with these rights.{rest}")
    return say(False, "TokenPending", "The token, or its change, is on its way to the members.")


def failed(why: str) -> ConditionValue:
    say = partial(ConditionValue, "Ready")
    return say(False, "TokenNotIssued", f"{why} It is tried again every minute.")


def _taken(user: User, live: Manifest) -> str:
    owners = live["metadata"].get("ownerReferences") or []
    if any((owner["kind"], owner["name"]) == (names.USER_KIND, user.name) for owner in owners):
        return f"Secret {user.name} belongs to an earlier RaftUser of this name, and is being deleted with it."
    what = f"Secret {user.name} exists already and belongs to something else"
    return f"{what}: remove it, or give the RaftUser another name."
