"""Rule of access rights: `spec.auth`, and a token for each RaftUser. It acts while all other rules only wait.

    a Secret with a token  -->  its digest is registered at the members  -->  another, when its rights or secret differ
    the RaftUser is gone, or accepted no more  -->  revoked

The Secret always comes first: a token of which nobody has the secret would be lost with the operator that drew it. What
the members know is compared in each pass, so it does not matter where the last operator ended. A member that is away,
or a pod that cannot start, does not hold up a revocation: only a leader is needed.
"""

from __future__ import annotations

from collections.abc import Iterator

from oarlock.wire.auth_models import TokenModel

from ... import names
from ...diagnosis.diagnose import ClusterHealth, Diagnosis, answers
from ...resources.client_secrets import digest, is_right, kept_token, taken, token_in
from ...state.observed import Cluster, Manifest, ObservedState
from ...state.users import AuthStep, Issue, ObservedAuth, Revoke, Switch, User, WriteSecret
from ..actions import IDLE, KeepRights, Wait


def reconcile_auth(world: ObservedState, diagnosis: Diagnosis, calm: Wait) -> KeepRights | Wait | None:
    """The next step, or what it waits for if nothing else is to be said. `calm`: what the plan says else."""
    auth = world.cluster.spec.auth
    if auth is None or not may_ask(world, diagnosis):
        return None
    blocked = _outdated(world, diagnosis)
    if not blocked and world.access is not None:
        step = next(_steps(world, diagnosis, world.access), None)
        if step is not None:
            return KeepRights(*step, calm)
        blocked = _hidden(world.cluster, world.access) or _name_taken(world.cluster, world.access)
    if blocked is None or calm != IDLE or world.cluster.status.operation is not None:
        return None
    return blocked


def may_ask(world: ObservedState, diagnosis: Diagnosis) -> bool:
    """Is there somebody who can tell who has which rights, and change it?"""
    latch, configuration = world.cluster.status.bootstrap, diagnosis.configuration
    founded = latch is not None and bool(latch.cluster_id) and diagnosis.verdict is not ClusterHealth.SPLIT_IDENTITY
    writable = diagnosis.leader is not None and configuration is not None and not configuration.min_voters
    return founded and writable and not (world.cluster.deleting or world.cluster.paused)


def accepted(cluster: Cluster, user: User) -> bool:
    auth = cluster.spec.auth
    return auth is not None and user.namespace in (cluster.namespace, *auth.user_namespaces)


def registered(user: User, live: Manifest | None, access: ObservedAuth) -> bool:
    """Do the members know the token in this Secret, with the rights of the spec?"""
    known, secret = access.tokens.get(user.token_name), token_in(live, user)
    return known is not None and bool(secret) and known.sha256 == digest(secret) and same_permissions(user, known)


def same_permissions(user: User, known: TokenModel) -> bool:
    wanted = (user.spec.read, user.spec.write, user.spec.lock, user.spec.call)
    have = (known.read, known.write, known.lock, known.call)
    return not (known.admin or known.expires_at) and all(map(lambda a, b: set(a) == set(b), wanted, have))


def _steps(world: ObservedState, diagnosis: Diagnosis, access: ObservedAuth) -> Iterator[tuple[AuthStep, str]]:
    """Each with its reason, in the order in which they are to be done."""
    yield from _switched(world, diagnosis, access)
    users = [user for user in access.users or () if accepted(world.cluster, user) and not user.deleting]
    if access.users is not None:
        wanted = {user.token_name for user in users} | access.unread
        for name in sorted(access.tokens):
            if name.startswith(names.USER_TOKENS) and name not in wanted:
                yield Revoke(name), f"no RaftUser that is accepted has the token {name}"
    for user in users:
        if user.key not in access.secrets or user.key in access.failures:
            continue
        live, who = access.secrets[user.key], "/".join(user.key)
        if taken(world.cluster, user, live):
            continue
        if not is_right(world, user, live):
            yield WriteSecret(user, live, kept_token(live, user)), f"the Secret of RaftUser {who} is not as it shall be"
        elif not registered(user, live, access):
            yield Issue(user, digest(token_in(live, user))), f"the members do not know the token of RaftUser {who}"


def _switched(world: ObservedState, diagnosis: Diagnosis, access: ObservedAuth) -> Iterator[tuple[AuthStep, str]]:
    """The administrator's token, and access rights with it."""
    cluster, auth, leader = world.cluster, world.cluster.spec.auth, diagnosis.leader
    on = leader is not None and leader.status is not None and leader.status.access_rights
    if auth is None or not auth.enabled:
        if on:
            yield Switch(on=False), "spec.auth.enabled is false"
        return
    if taken(cluster, None, access.admin):
        return
    token = kept_token(access.admin, None)
    if not is_right(world, None, access.admin):
        name = names.client_admin(cluster.name)
        yield WriteSecret(None, access.admin, token), f"Secret {name} is not as it shall be"
        return
    known = access.tokens.get(names.ADMIN_TOKEN)
    if not on:
        yield Switch(on=True, sha256=digest(token)), "spec.auth.enabled is true"
    elif known is None or known.sha256 != digest(token) or not known.admin or known.expires_at:
        yield Switch(on=True, sha256=digest(token)), "the members do not know the administrator's token"


def _outdated(world: ObservedState, diagnosis: Diagnosis) -> Wait | None:
    assert diagnosis.leader is not None
    leader = diagnosis.leader.status
    if leader is None or leader.cluster_version >= 2:
        return None
    versions = sorted({f"{status.name} ({status.version})" for _, status in answers(world)})
    return Wait(
        "WaitingForVersion",
        "Access rights begin once every member runs version 0.2 or newer, and the cluster has gone over to that. There "
        f"are {', '.join(versions)}: change spec.image if one of them is older.",
        blocked=True,
    )


def _hidden(cluster: Cluster, access: ObservedAuth) -> Wait | None:
    if access.users is not None:
        return None
    return Wait("UsersHidden", f"{access.hidden} Until then no token of a RaftUser is made or revoked.", blocked=True)


def _name_taken(cluster: Cluster, access: ObservedAuth) -> Wait | None:
    if cluster.spec.auth is None or not cluster.spec.auth.enabled or not taken(cluster, None, access.admin):
        return None
    name = names.client_admin(cluster.name)
    return Wait(
        "SecretTaken",
        f"Secret {name} exists already and belongs to something else, so there is no place for the administrator's "
        "token, without which access rights are not turned on. Remove it: "
        f"kubectl delete -n {cluster.namespace} secret {name}",
        blocked=True,
    )
