"""Reads a cluster's tokens and RaftUsers, makes one change to its authentication, and writes the RaftUser statuses.

* The operator does none of this for a cluster without `spec.auth`.
* Issuing a RaftUser's token may fail, for example because of a quota or a terminating namespace. The status of that
  RaftUser then reports the error. Other RaftUsers are not delayed.
* RaftUsers fall into two groups: those that need a change, and those that appear to be up to date. Each reconcile
  checks a limited number from each group. The next reconcile continues with the remaining RaftUsers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from datetime import datetime

import structlog
from pydantic import ValidationError

from oarlock.cluster_versions import AUTH_SINCE
from oarlock.wire.auth_models import AuthRequest, TokenRequest
from oarlock.wire.token import generate_client_token

from .. import names
from ..admin_client import MemberClient, MemberError
from ..api.base import Manifest
from ..diagnosis.diagnose import Diagnosis
from ..k8s.client import Kube, KubeError
from ..planner.actions import KeepRights
from ..planner.rules.auth import accepted, may_ask, same_permissions
from ..resources.client_secrets import secret, token_name
from ..state.observed import Endpoint, ObservedState
from ..state.users import Issue, Key, ObservedAuth, Revoke, Switch, User, WriteSecret, user
from ..status import user_status
from . import reconcile_errors

log = structlog.get_logger(__name__)

LOOKS = 20  # the maximum number of Secrets read per reconcile, for each of the two groups of users
TOLD = 100  # the maximum number of statuses written per reconcile
RETRY_SECONDS = 60.0


class AuthReconciler:
    """Reconciles authentication for one cluster. Its in-memory state only avoids repeated work, and is safe to lose."""

    def __init__(self, kube: Kube, members: MemberClient, namespace: str, monotonic: Callable[[], float]):
        """`namespace` is the namespace in which RaftUsers are listed, or empty for all namespaces."""
        self._kube, self._members, self._namespace, self._monotonic = kube, members, namespace, monotonic
        self._failures: dict[Key, tuple[float, str]] = {}
        self._turn = 0
        self._unread_since: float | None = None
        self.error = ""  # the error for the cluster's status, if reading tokens or RaftUsers keeps failing

    async def look(self, world: ObservedState, diagnosis: Diagnosis) -> ObservedAuth | None:
        """Reads the authentication state. Returns None if authentication is not managed or the state cannot be read.

        A failed request raises no exception, because the rest of the cluster must still be reconciled.
        """
        cluster, leader = world.cluster, diagnosis.leader
        since, self._unread_since, self.error = self._unread_since, None, ""
        if cluster.spec.auth is None or not may_ask(world, diagnosis):
            return None
        if leader is None or leader.status is None or leader.status.cluster_version < AUTH_SINCE:
            return None
        try:
            found = await self._users((cluster.namespace, cluster.name))
            admin = await self._kube.get("v1", "Secret", cluster.namespace, names.client_admin(cluster.name))
            tokens = (await self._members.tokens(world.endpoint(leader.pod))).tokens
        except (KubeError, MemberError) as error:
            log.warning("tokens_not_read", cluster=cluster.name, why=str(error))
            self._unread_since = self._monotonic() if since is None else since
            if self._monotonic() - self._unread_since >= reconcile_errors.LASTING_SECONDS:
                self.error = f"The existing client tokens cannot be read, so no token is issued or revoked: {error}."
            return None
        found = replace(found, tokens={one.name: one for one in tokens}, admin=admin)
        chosen = self._chosen([one for one in found.users or () if accepted(cluster, one) and not one.deleting], found)
        secrets = dict(filter(None, await asyncio.gather(*map(self._secret, chosen))))
        return replace(found, secrets=secrets, failures=self._failed())

    async def do(self, action: KeepRights, world: ObservedState, diagnosis: Diagnosis) -> str:
        """Performs the step and returns a description for the log.

        If a step for a single RaftUser fails with KubeError or MemberError, the error is reported in the status of that
        RaftUser. For all other steps, these errors are raised. A conflict (409) is neither reported in the status nor
        raised, because the Secret will be read again.
        """
        assert diagnosis.leader is not None
        whose = action.step.user if isinstance(action.step, WriteSecret | Issue) else None
        try:
            return await self._do(action, world, world.endpoint(diagnosis.leader.pod))
        except (KubeError, MemberError) as error:
            if isinstance(error, KubeError) and error.status == 409:
                return f"the Secret was changed concurrently and will be read again ({error.why})"
            if whose is None:
                raise
            self._fail(whose, error)
            return f"could not issue the token of RaftUser {'/'.join(whose.key)}, and will retry: {error}"
        except Exception as error:
            if whose is not None:
                self._fail(whose, error)  # The next reconcile reports this in the user's status and skips the user.
            raise

    async def tell(self, world: ObservedState, now: datetime) -> None:
        """Writes the RaftUser statuses that changed. Never raises, so a failed write cannot fail the reconcile."""
        access, written = world.access, 0
        for one in (access.users or ()) if access is not None else ():
            assert access is not None
            try:
                wanted = user_status.status(world, access, one, now)
            except Exception as error:
                log.exception("reconcile_crashed", user="/".join(one.key))
                self._fail(one, error)
                wanted = user_status.of(one, user_status.failed(self._failed()[one.key]), now)
            if one.deleting or wanted == one.status or written == TOLD:
                continue
            written += 1
            try:
                manifest = user_status.manifest(one, wanted)
                await self._kube.apply(manifest, manager=names.STATUS_MANAGER, subresource="status")
            except KubeError as error:
                if error.status not in (404, 409, 422):  # The RaftUser was deleted or recreated.
                    log.warning("users_not_told", cluster=world.cluster.name, why=str(error))
                    return

    async def _do(self, action: KeepRights, world: ObservedState, endpoint: Endpoint) -> str:
        match action.step:
            case WriteSecret(user=whose, live=live, token=token):
                wanted = secret(world, whose, token or generate_client_token(token_name(whose)))
                if live is None:
                    await self._kube.create(wanted)  # This fails if the Secret was created in the meantime.
                else:
                    meta = live["metadata"]
                    seen = {"uid": meta["uid"], "resourceVersion": meta["resourceVersion"]}
                    await self._kube.apply({**wanted, "metadata": {**wanted["metadata"], **seen}})
                return f"wrote Secret {wanted['metadata']['namespace']}/{wanted['metadata']['name']}: {action.why}"
            case Switch(on=on, sha256=sha256):
                await self._members.switch(
                    endpoint, AuthRequest(enabled=on, name=names.ADMIN_TOKEN, sha256=sha256 or None)
                )
                return f"turned authentication {'on' if on else 'off'}: {action.why}"
            case Issue(user=whose, sha256=sha256):
                spec = whose.spec
                request = TokenRequest(
                    name=whose.token_name,
                    sha256=sha256,
                    replace=True,
                    read=list(spec.read),
                    write=list(spec.write),
                    lock=list(spec.lock),
                    call=list(spec.call),
                )
                await self._members.issue(endpoint, request)
                return f"issued the token {whose.token_name}: {action.why}"
            case Revoke(name=name):
                await self._members.revoke(endpoint, name)
                return f"revoked the token {name}: {action.why}"

    async def _users(self, cluster: Key) -> ObservedAuth:
        """Returns the RaftUsers that refer to this cluster, or the reason why they cannot be listed."""
        try:
            listed = await self._kube.list(names.API_VERSION, names.USER_KIND, self._namespace)
        except KubeError as error:
            if error.status == 404:
                why = "RaftUsers are not served by the API server. Install their CRD from manifests/install.yaml."
            elif error.status == 403:
                why = (
                    f"RaftUsers cannot be listed ({error.why}). Grant the operator the permissions that its Helm chart "
                    "defines."
                )
            else:
                raise
            return ObservedAuth(users=None, hidden=why)
        found, unread = [], set()
        for raw in listed:
            try:
                found.append(user(raw))
            except ValidationError as error:
                meta = raw["metadata"]
                unread.add(names.user_token(meta["namespace"], meta["name"]))
                log.warning("user_not_understood", namespace=meta["namespace"], name=meta["name"], why=str(error))
        ours = sorted((one for one in found if one.cluster == cluster), key=lambda one: one.key)
        return ObservedAuth(users=tuple(ours), unread=frozenset(unread))

    def _chosen(self, users: list[User], access: ObservedAuth) -> list[User]:
        lacking: list[User] = []
        others: list[User] = []
        for one in users:
            known = access.tokens.get(one.token_name)
            told = one.status.observed_generation == one.generation and _is_ready(one)
            (others if told and known is not None and same_permissions(one, known) else lacking).append(one)
        failed = self._failed()
        lacking = [one for one in lacking if one.key not in failed]
        self._turn += LOOKS
        return [*_some(lacking, self._turn), *_some(others, self._turn)]

    async def _secret(self, one: User) -> tuple[Key, Manifest | None] | None:
        try:
            return one.key, await self._kube.get("v1", "Secret", *one.key)
        except KubeError as error:
            self._fail(one, error)
            return None

    def _fail(self, whose: User, error: Exception) -> None:
        why = str(error)
        if not isinstance(error, KubeError | MemberError):
            why = f"Issuing the token failed: {reconcile_errors.describe(error)}"
        self._failures[whose.key] = self._monotonic(), why.rstrip(". ") + "."

    def _failed(self) -> dict[Key, str]:
        """Returns the error of each RaftUser whose last step failed less than `RETRY_SECONDS` ago."""
        now = self._monotonic()
        self._failures = {key: one for key, one in self._failures.items() if now - one[0] < RETRY_SECONDS}
        return {key: why for key, (_, why) in self._failures.items()}


def _some(users: list[User], turn: int) -> list[User]:
    begin = turn % len(users) if len(users) > LOOKS else 0
    return (users[begin:] + users[:begin])[:LOOKS]


def _is_ready(one: User) -> bool:
    return any(condition.status == "True" for condition in one.status.conditions)
