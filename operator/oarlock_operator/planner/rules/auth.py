"""Reconciles `spec.auth` and the token of each RaftUser. This rule acts only if the other rules return a `Wait`.

The operator writes a token to a Secret, and then registers the token's digest with the members. It registers the token
again if the Secret or the permissions change. It revokes the token if the RaftUser is deleted, or if the cluster does
not accept RaftUsers from that RaftUser's namespace.

A RaftUser's client certificate has its own certificate token, which is registered and revoked in the same way. Without
`spec.auth`, the operator only revokes.

The Secret is always written first. In the opposite order, the token would be lost if the operator stopped between
registering it and storing it. Only a planned rotation registers first, because clients use the new token as soon as it
is stored. Every reconcile compares the Secrets with the registered tokens. If the operator is interrupted, the next
reconcile therefore performs the missing steps. This rule requires a leader, but not a fully healthy cluster. A token's
revocation is therefore not delayed if a member is unreachable or a Pod cannot start.

Details of safety rule 36 (replicated permissions):

* A RaftUser's common name contains its UID and a random suffix, so a new certificate never revives a revoked one. The
  operator revokes a deleted RaftUser's tokens even without `spec.auth`, but disables authentication only if
  `spec.auth.enabled` is false.
"""

from collections.abc import Iterator

from oarlock.cluster.versions import OPT_OUT_SINCE
from oarlock.wire.auth_models import TokenModel

from ... import names
from ...api.base import Manifest
from ...diagnosis.diagnose import ClusterHealth, Diagnosis
from ...resources.client_secrets import (
    certificate_name_in,
    certificate_prefix_of,
    find_reusable_token,
    gets_certificate,
    hash_token,
    is_name_taken,
    is_up_to_date,
    token_in,
)
from ...resources.common import explain_foreign
from ...state.observed import Cluster, ObservedState
from ...state.users import (
    AuthStep,
    IssueCertificateToken,
    IssueToken,
    NewCertificate,
    ObservedAuth,
    RevokeToken,
    SetAuth,
    User,
    WriteSecret,
)
from ..actions import IDLE, ReconcileAuth, Wait
from ..user_certificates import plan_certificate
from ..user_token_rotation import list_valid_names, plan_rotation


def reconcile_auth(world: ObservedState, diagnosis: Diagnosis, wait: Wait) -> ReconcileAuth | Wait | None:
    """Returns the next step for `spec.auth` or for a RaftUser's token.

    This rule runs only if the other planner rules have returned a `Wait` instead of an action. `wait` is that `Wait`.
    If authentication is blocked and the cluster is otherwise idle, the result is a `Wait` that explains the cause.
    """
    if world.access is None or not may_manage_tokens(world, diagnosis):
        return None
    if (step := next(_plan_steps(world, diagnosis, world.access), None)) is not None:
        return ReconcileAuth(*step, wait)
    blocked = _report_hidden(world.cluster, world.access) or _report_name_taken(world.cluster, world.access)
    if blocked is None or wait.reason != IDLE.reason or world.cluster.status.operation is not None:
        return None
    return blocked


def list_revocations(world: ObservedState, diagnosis: Diagnosis) -> list[ReconcileAuth]:
    """Returns every pending revocation, whatever the other planner rules have decided."""
    if world.access is None or not may_manage_tokens(world, diagnosis):
        return []
    users = list_accepted_users(world.cluster, world.access)
    return [ReconcileAuth(*step, IDLE) for step in _plan_revocations(world, users, world.access)]


def may_manage_tokens(world: ObservedState, diagnosis: Diagnosis) -> bool:
    """Returns True if the operator may list and change the cluster's client tokens now.

    The cluster must have a leader and accept writes. The result is False while the cluster is paused or being deleted.
    """
    bootstrap, configuration = world.cluster.status.bootstrap, diagnosis.configuration
    is_bootstrapped = (
        bootstrap is not None and bool(bootstrap.cluster_id) and diagnosis.verdict is not ClusterHealth.SPLIT_IDENTITY
    )
    writable = diagnosis.leader is not None and configuration is not None and not configuration.min_voters
    return is_bootstrapped and writable and not (world.cluster.deleting or world.cluster.paused)


def is_accepted(cluster: Cluster, user: User) -> bool:
    """Returns True if the user may have a token. Without `spec.auth`, every user may keep an existing token."""
    auth = cluster.spec.auth
    return auth is None or user.namespace in (cluster.namespace, *auth.user_namespaces)


def is_registered(user: User, live: Manifest | None, access: ObservedAuth) -> bool:
    """Returns True if the members know the token in the Secret `live`, with the permissions in the user's spec."""
    secret = token_in(live, user)
    token_info = access.tokens.get(secret.rpartition(".")[0])
    return (
        token_info is not None
        and bool(secret)
        and token_info.sha256 == hash_token(secret)
        and has_same_permissions(user, token_info)
    )


def is_certificate_registered(user: User, name: str, access: ObservedAuth) -> bool:
    """Returns True if a certificate with the common name `name` has the permissions in the user's spec."""
    token_info = access.tokens.get(name)
    return token_info is not None and not token_info.sha256 and has_same_permissions(user, token_info)


def has_same_permissions(user: User, token_info: TokenModel) -> bool:
    desired = (user.spec.read, user.spec.write, user.spec.lock, user.spec.call)
    granted = (token_info.read, token_info.write, token_info.lock, token_info.call)
    has_extras = token_info.admin or token_info.expires_at or token_info.roles
    return not has_extras and all(map(lambda a, b: set(a) == set(b), desired, granted, strict=False))


def list_accepted_users(cluster: Cluster, access: ObservedAuth) -> list[User]:
    return [user for user in access.users or () if is_accepted(cluster, user) and not user.deleting]


def _plan_steps(world: ObservedState, diagnosis: Diagnosis, access: ObservedAuth) -> Iterator[tuple[AuthStep, str]]:
    """Yields the pending authentication steps in order, each with a phrase that says why it is needed."""
    users = list_accepted_users(world.cluster, access)
    if world.cluster.spec.auth is None:
        yield from _plan_revocations(world, users, access)
        return
    yield from _plan_auth_switch(world, diagnosis, access)
    yield from _plan_revocations(world, users, access)
    for user in users:
        if user.key not in access.secrets or user.key in access.failures:
            continue
        live, user_name = access.secrets[user.key], "/".join(user.key)
        if is_name_taken(world.cluster, user, live):
            continue
        certificate, name = plan_certificate(world, user, live), certificate_name_in(world.cluster, user, live)
        current, *previous = list_valid_names(user, live, world.now)
        old_token = access.tokens.get(previous[0]) if previous else None
        if isinstance(certificate, NewCertificate) or not is_up_to_date(world, user, live):
            why = f"the Secret of RaftUser {user_name} is missing or outdated"
            yield WriteSecret(user, live, find_reusable_token(live, user), certificate), why
        elif not is_registered(user, live, access):
            yield (
                IssueToken(user, current, hash_token(token_in(live, user))),
                f"the token of RaftUser {user_name} is new or has changed",
            )
        elif name and not is_certificate_registered(user, name, access):
            yield IssueCertificateToken(user, name), f"the certificate of RaftUser {user_name} needs its permissions"
        elif old_token is not None and old_token.sha256 and not has_same_permissions(user, old_token):
            yield IssueToken(user, old_token.name, old_token.sha256), f"the permissions of {user_name} have changed"
        elif rotation := plan_rotation(user, live, world.now):
            yield rotation, f"RaftUser {user_name} has requested a new token"


def _plan_revocations(world: ObservedState, users: list[User], access: ObservedAuth) -> Iterator[tuple[AuthStep, str]]:
    if access.users is not None:
        desired = {name for user in users for name in _list_kept_tokens(world, user, access)} | access.unread
        for name in sorted(name for name, token in access.tokens.items() if not token.user):  # etcd's users are kept.
            if name.startswith(names.USER_TOKENS) and desired.isdisjoint((name, certificate_prefix_of(name))):
                yield RevokeToken(name), f"token {name} is not in use by any RaftUser that may access this cluster"


def _list_kept_tokens(world: ObservedState, user: User, access: ObservedAuth) -> Iterator[str]:
    """Yields the names of the user's tokens. If the Secret was not read, a prefix stands for the certificate token."""
    cluster = world.cluster
    if user.key not in access.secrets:
        yield from user.token_names
        if gets_certificate(cluster, user):
            yield user.certificate_prefix
        return
    live = access.secrets[user.key]
    # The deletion of a Secret revokes its token, even if no new Secret can be created. If the name is taken, the token
    # may be that of a deleted user with the same name.
    if live is not None and (cluster.spec.auth is not None or not is_name_taken(cluster, user, live)):
        yield from list_valid_names(user, live, world.now)
    if name := certificate_name_in(cluster, user, live):
        yield name


def _plan_auth_switch(
    world: ObservedState, diagnosis: Diagnosis, access: ObservedAuth
) -> Iterator[tuple[AuthStep, str]]:
    """Yields the steps that set up the administrator's token and enable or disable authentication."""
    assert diagnosis.leader is not None
    cluster, leading = world.cluster, diagnosis.leader.status
    assert leading is not None
    # The members also record an opt-out, so that they stop reporting an open cluster.
    records_opt_out = leading.cluster_version >= OPT_OUT_SINCE and not leading.auth_opted_out
    if not cluster.spec.authenticates and (leading.access_rights or records_opt_out):
        yield SetAuth(on=False), "spec.auth.enabled is false"
    # An unused Secret is kept up to date too, because commands in the Pods take the endpoint from it.
    if is_name_taken(cluster, None, access.admin) or (access.admin is None and not cluster.spec.authenticates):
        return
    token = find_reusable_token(access.admin, None)
    if not is_up_to_date(world, None, access.admin):
        name = names.client_admin(cluster.name)
        yield WriteSecret(None, access.admin, token), f"Secret {name} is missing or outdated"
    elif cluster.spec.authenticates and not leading.access_rights:
        yield SetAuth(on=True, sha256=hash_token(token)), "spec.auth.enabled is true"
    elif cluster.spec.authenticates and not is_admin_registered(access):
        yield SetAuth(on=True, sha256=hash_token(token)), "the administrator's token is not registered with the members"


def is_admin_registered(access: ObservedAuth) -> bool:
    """Returns True if the members know the token in the administrator's Secret."""
    token_info, digest = access.tokens.get(names.ADMIN_TOKEN), hash_token(token_in(access.admin, None))
    return token_info is not None and token_info.sha256 == digest and token_info.admin and not token_info.expires_at


def _report_hidden(cluster: Cluster, access: ObservedAuth) -> Wait | None:
    if access.users is not None:
        return None
    return Wait("UsersHidden", f"{access.hidden} Until then, no RaftUser token is issued or revoked.", blocked=True)


def _report_name_taken(cluster: Cluster, access: ObservedAuth) -> Wait | None:
    if not cluster.spec.authenticates or not is_name_taken(cluster, None, access.admin):
        return None
    key = f"Secret/{names.client_admin(cluster.name)}"
    why = explain_foreign(key, access.admin or {}, cluster, "create one of the two under a different name")
    return Wait(
        "SecretTaken",
        "The administrator has no token, and authentication cannot be enabled if it is off, because the token's Secret "
        f"has a name that is taken. {why}",
        blocked=True,
    )
