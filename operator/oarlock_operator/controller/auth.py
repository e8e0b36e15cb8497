"""Reads a cluster's tokens and RaftUsers, makes one change to its authentication, and writes the RaftUser statuses.

* Without `spec.auth`, the operator only revokes tokens. It then reads nothing from Kubernetes unless the members have
  a token that the operator issued.
* Issuing a RaftUser's token may fail, for example because of a quota or a terminating namespace. The status of that
  RaftUser then reports the error. Other RaftUsers are not delayed.
* RaftUsers fall into two groups: those that need a change, and those that appear to be up to date. Each reconcile
  checks a limited number from each group. The next reconcile continues with the remaining RaftUsers.
"""

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import UTC, datetime
from itertools import islice
from secrets import token_hex

import structlog
from pydantic import ValidationError

from oarlock.cluster.token import generate_client_token
from oarlock.cluster.versions import AUTH_SINCE
from oarlock.tls.ca import issue
from oarlock.wire.auth_models import AuthRequest, TokenRequest

from .. import names
from ..admin_client import MemberClient, MemberError
from ..api.base import Manifest
from ..api.common_metadata import build_patch
from ..diagnosis.diagnose import Diagnosis
from ..k8s.client import Kube, KubeError
from ..planner.actions import ReconcileAuth
from ..planner.certificates import CERTIFICATE_DAYS
from ..planner.rules.auth import has_same_permissions, list_accepted_users, may_manage_tokens
from ..resources.client_secrets import (
    SUFFIX_BYTES,
    build_patch_without_certificate,
    build_secret,
    certificate_in,
    certificate_prefix_of,
    generate_token,
    gets_certificate,
    has_issued_certificate,
    hash_token,
    read_rotation,
)
from ..resources.common import build_merge_patch
from ..state.observed import Cluster, Endpoint, ObservedState
from ..state.users import (
    IssueCertificateToken,
    IssueToken,
    Key,
    NewCertificate,
    ObservedAuth,
    RevokeToken,
    RotateToken,
    SetAuth,
    User,
    WriteSecret,
    parse_user,
)
from ..status import user_status
from . import reconcile_errors

log = structlog.get_logger(__name__)

MAX_SECRET_READS = 20  # the maximum number of Secrets read per reconcile, for each of the two groups of users
MAX_STATUS_WRITES = 100  # the maximum number of statuses written per reconcile
RETRY_SECONDS = 60.0


class AuthReconciler:
    """Reconciles authentication for one cluster. Its in-memory state only avoids repeated work, and is safe to lose."""

    def __init__(self, kube: Kube, members: MemberClient, namespace: str, monotonic: Callable[[], float]):
        """`namespace` is the namespace in which RaftUsers are listed, or empty for all namespaces."""
        self._kube, self._members, self._namespace, self._monotonic = kube, members, namespace, monotonic
        self._failures: dict[Key, tuple[float, str]] = {}
        self._round = 0
        self._unread_since: float | None = None
        self.error = ""  # the error for the cluster's status, if reading tokens or RaftUsers keeps failing

    async def observe(self, world: ObservedState, diagnosis: Diagnosis) -> ObservedAuth | None:
        """Reads the authentication state. Returns None if the state cannot be read or changed now.

        A failed request raises no exception, because the rest of the cluster must still be reconciled.
        """
        cluster, leader = world.cluster, diagnosis.leader
        since, self._unread_since, self.error = self._unread_since, None, ""
        if not may_manage_tokens(world, diagnosis):
            return None
        if leader is None or leader.status is None or leader.status.cluster_version < AUTH_SINCE:
            return None
        try:
            tokens = (await self._members.tokens(world.endpoint(leader.pod))).tokens
            observed_auth, admin = ObservedAuth(), None
            own = (names.USER_TOKENS, names.ADMIN_TOKEN) if leader.status.access_rights else names.USER_TOKENS
            if cluster.spec.auth is not None or any(token.name.startswith(own) for token in tokens):
                observed_auth = await self._read_users((cluster.namespace, cluster.name))
            if cluster.spec.auth is not None:
                admin = await self._kube.get("v1", "Secret", cluster.namespace, names.client_admin(cluster.name))
        except (KubeError, MemberError) as error:
            log.warning("tokens_not_read", cluster=cluster.name, why=str(error))
            self._unread_since = self._monotonic() if since is None else since
            if self._monotonic() - self._unread_since >= reconcile_errors.LASTING_SECONDS:
                why = reconcile_errors.explain("Reading them", error)
                self.error = f"The existing client tokens cannot be read, so no token is issued or revoked. {why}"
            return None
        observed_auth = replace(
            observed_auth, tokens={token_info.name: token_info for token_info in tokens}, admin=admin
        )
        chosen = self._choose_users(cluster, list_accepted_users(cluster, observed_auth), observed_auth)
        secrets = dict(filter(None, await asyncio.gather(*map(self._read_secret, chosen))))
        return replace(observed_auth, secrets=secrets, failures=self._list_recent_failures())

    def repeat_batch(self) -> None:
        """Makes the next `observe` check the same RaftUsers as the last one."""
        self._round -= MAX_SECRET_READS

    async def perform(self, action: ReconcileAuth, world: ObservedState, diagnosis: Diagnosis) -> str:
        """Performs the step and returns a description for the log.

        If a step for a single RaftUser fails with KubeError or MemberError, the error is reported in the status of that
        RaftUser. For all other steps, these errors are raised. A conflict (409) is neither reported in the status nor
        raised, because the Secret will be read again.
        """
        assert diagnosis.leader is not None
        user = None if isinstance(action.step, SetAuth | RevokeToken) else action.step.user
        try:
            return await self._perform(action, world, world.endpoint(diagnosis.leader.pod))
        except (KubeError, MemberError) as error:
            if isinstance(error, KubeError) and error.status == 409:
                return f"the Secret was changed concurrently and will be read again ({error.why})"
            if user is None:
                raise
            self._record_failure(user, error)
            return f"could not issue the token of RaftUser {'/'.join(user.key)}, and will retry: {error}"
        except Exception as error:
            if user is not None:
                # The next reconcile reports this in the user's status and skips the user.
                self._record_failure(user, error)
            raise

    def has_outdated_statuses(self, world: ObservedState, now: datetime) -> bool:
        """Returns True if `write_statuses` would write something."""
        return any(self._build_changed_statuses(world, now))

    async def write_statuses(self, world: ObservedState, now: datetime) -> None:
        """Writes the RaftUser statuses that changed. Never raises, so a failed write cannot fail the reconcile."""
        for manifest in islice(self._build_changed_statuses(world, now), MAX_STATUS_WRITES):
            try:
                await self._kube.apply(manifest, manager=names.STATUS_MANAGER, subresource="status")
            except KubeError as error:
                if error.status not in (404, 409, 422):  # The RaftUser was deleted or recreated.
                    log.warning("users_not_told", cluster=world.cluster.name, why=str(error))
                    return

    def _build_changed_statuses(self, world: ObservedState, now: datetime) -> Iterator[Manifest]:
        if world.access is None:
            return
        for user in world.access.users or ():
            try:
                desired = user_status.build_status(world, world.access, user, now)
            except Exception as error:
                log.exception("reconcile_crashed", user="/".join(user.key))
                self._record_failure(user, error)
                desired = user_status.build_from_condition(
                    user, user_status.report_failure(self._list_recent_failures()[user.key]), now
                )
            if not user.deleting and desired != user.status:
                yield user_status.build_manifest(user, desired)

    async def _perform(self, action: ReconcileAuth, world: ObservedState, endpoint: Endpoint) -> str:
        match action.step:
            case WriteSecret(live=live, certificate=None) if live is not None and has_issued_certificate(live):
                await self._kube.merge(build_patch_without_certificate(live))
                return f"removed the certificate from Secret {live['metadata']['namespace']}/{live['metadata']['name']}"
            case WriteSecret(user=user, live=live, token=token, certificate=pair):
                if isinstance(pair, NewCertificate):
                    assert user is not None
                    name = pair.name or user.certificate_prefix + token_hex(SUFFIX_BYTES)
                    pair = issue(pair.signer, name, (), datetime.fromtimestamp(world.now, UTC), CERTIFICATE_DAYS)
                # A new token satisfies a pending request for a rotation, and ends the overlap of an earlier one.
                request = {names.ROTATE_ANNOTATION: user.rotation_request} if user and user.rotation_request else {}
                rotation = read_rotation(live) if token else request
                stored = token or generate_token(user)
                desired = build_secret(world, user, stored, pair, rotation)
                await self._write_secret(desired, live, world.cluster)
                if user is not None and not token:  # A Pod that waits for this Secret starts now.
                    await self._members.issue(endpoint, _build_request(user, user.token_name, hash_token(stored)))
                return f"wrote Secret {desired['metadata']['namespace']}/{desired['metadata']['name']}: {action.why}"
            case SetAuth(on=on, sha256=sha256):
                await self._members.switch(
                    endpoint, AuthRequest(enabled=on, name=names.ADMIN_TOKEN, sha256=sha256 or None)
                )
                return f"turned authentication {'on' if on else 'off'}: {action.why}"
            case IssueToken(user=user, name=name, sha256=sha256):
                await self._members.issue(endpoint, _build_request(user, name, sha256))
                return f"issued the token {name}: {action.why}"
            case RotateToken(user=user, live=live, name=name, record=record):
                token, current = generate_client_token(name), certificate_in(world.cluster, user, live)
                await self._members.issue(endpoint, _build_request(user, name, hash_token(token)))
                await self._write_secret(build_secret(world, user, token, current, record), live, world.cluster)
                return f"issued and stored the token {name}: {action.why}"
            case IssueCertificateToken(user=user, name=name):
                await self._members.issue(endpoint, _build_request(user, name, None))
                return f"issued the certificate token {name}: {action.why}"
            case RevokeToken(name=name):
                await self._members.revoke(endpoint, name)
                return f"revoked the token {name}: {action.why}"

    async def _write_secret(self, desired: Manifest, live: Manifest | None, cluster: Cluster) -> None:
        """Raises KubeError 409 if the Secret was created or changed in the meantime."""
        if live is None:
            await self._kube.create(desired)
            return
        meta = live["metadata"]
        if changes := build_patch(meta, cluster.spec.common_metadata):
            changes["resourceVersion"] = meta["resourceVersion"]
            meta = (await self._kube.merge(build_merge_patch(live, changes)))["metadata"]
        preconditions = {"uid": meta["uid"], "resourceVersion": meta["resourceVersion"]}
        await self._kube.apply({**desired, "metadata": {**desired["metadata"], **preconditions}})

    async def _read_users(self, cluster: Key) -> ObservedAuth:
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
        users, unread = [], set[str]()
        for raw in listed:
            try:
                users.append(parse_user(raw))
            except ValidationError as error:
                meta = raw["metadata"]
                unread.update(names.user_tokens(meta["namespace"], meta["name"]))
                unread.add(names.certificate_prefix(meta["uid"]))
                log.warning("user_not_understood", namespace=meta["namespace"], name=meta["name"], why=str(error))
        cluster_users = sorted((user for user in users if user.cluster == cluster), key=lambda user: user.key)
        return ObservedAuth(users=tuple(cluster_users), unread=frozenset(unread))

    def _choose_users(self, cluster: Cluster, users: list[User], access: ObservedAuth) -> list[User]:
        lacking: list[User] = []
        others: list[User] = []
        certified = set(map(certificate_prefix_of, access.tokens))
        for user in users:
            tokens = [access.tokens[name] for name in user.token_names if name in access.tokens]
            is_up_to_date = user.status.observed_generation == user.generation and user_status.is_ready(user)
            is_up_to_date &= (user.certificate_prefix in certified) == gets_certificate(cluster, user)
            is_up_to_date &= user.rotation_request in ("", user.status.rotate_token)
            is_up_to_date &= len(tokens) == 1 and has_same_permissions(user, tokens[0])
            (others if is_up_to_date else lacking).append(user)
        failed = self._list_recent_failures()
        lacking = [raft_user for raft_user in lacking if raft_user.key not in failed]
        self._round += MAX_SECRET_READS
        return [*_select_batch(lacking, self._round), *_select_batch(others, self._round)]

    async def _read_secret(self, user: User) -> tuple[Key, Manifest | None] | None:
        try:
            return user.key, await self._kube.get("v1", "Secret", *user.key)
        except KubeError as error:
            self._record_failure(user, error)
            return None

    def _record_failure(self, user: User, error: Exception) -> None:
        self._failures[user.key] = self._monotonic(), reconcile_errors.explain("Issuing the token", error)

    def _list_recent_failures(self) -> dict[Key, str]:
        """Returns the error of each RaftUser whose last step failed less than `RETRY_SECONDS` ago."""
        now = self._monotonic()
        self._failures = {key: failure for key, failure in self._failures.items() if now - failure[0] < RETRY_SECONDS}
        return {key: why for key, (_, why) in self._failures.items()}


def _build_request(user: User, name: str, sha256: str | None) -> TokenRequest:
    """Returns the request for a token with the user's permissions. Without a digest, it is a certificate token."""
    spec = user.spec
    return TokenRequest(
        name=name,
        sha256=sha256,
        certificate=True if sha256 is None else None,
        replace=True,
        read=list(spec.read),
        write=list(spec.write),
        lock=list(spec.lock),
        call=list(spec.call),
    )


def _select_batch(users: list[User], round_number: int) -> list[User]:
    begin = round_number % len(users) if len(users) > MAX_SECRET_READS else 0
    return (users[begin:] + users[:begin])[:MAX_SECRET_READS]
