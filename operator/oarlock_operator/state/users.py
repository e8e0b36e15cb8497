"""What one pass knows of access rights: RaftUsers, the Secrets that clients read, and the tokens on the members.

Frozen values without effects, and the steps that `controller/auth.py` does, one a pass.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from oarlock.wire.auth_models import TokenModel

from .. import names
from ..api.user import UserSpec, UserStatus

Manifest = dict[str, Any]
Key: TypeAlias = tuple[str, str]
"""Namespace and name."""


@dataclass(frozen=True, slots=True)
class User:
    """A RaftUser object as the API server gave it."""

    namespace: str
    name: str
    uid: str
    generation: int
    spec: UserSpec
    status: UserStatus
    deleting: bool = False

    @property
    def key(self) -> Key:
        return self.namespace, self.name

    @property
    def cluster(self) -> Key:
        """The RaftCluster that it names."""
        return self.spec.cluster.namespace or self.namespace, self.spec.cluster.name

    @property
    def token_name(self) -> str:
        return names.user_token(self.namespace, self.name)


@dataclass(frozen=True, slots=True)
class ObservedAuth:
    """As read in one pass. `users` are those that name this cluster, accepted or not; None: they cannot be listed."""

    tokens: Mapping[str, TokenModel] = field(default_factory=dict)  # by name
    users: tuple[User, ...] | None = ()
    admin: Manifest | None = None  # the administrator's Secret
    secrets: Mapping[Key, Manifest | None] = field(default_factory=dict)  # of the users that were looked at
    failures: Mapping[Key, str] = field(default_factory=dict)  # of users whose last step failed a short while ago
    hidden: str = ""  # why users cannot be listed
    unread: frozenset[str] = frozenset()  # names of the tokens of RaftUsers that this version does not understand


@dataclass(frozen=True, slots=True)
class WriteSecret:
    """What a client needs, in the Secret of a user, or of the administrator. An empty token is to be drawn."""

    user: User | None
    live: Manifest | None
    token: str


@dataclass(frozen=True, slots=True)
class Switch:
    """Turn access rights on, with the administrator's token of this digest; or off."""

    on: bool
    sha256: str = ""


@dataclass(frozen=True, slots=True)
class Issue:
    """Give a user its token, or the one that it has other rights."""

    user: User
    sha256: str


@dataclass(frozen=True, slots=True)
class Revoke:
    name: str


AuthStep: TypeAlias = WriteSecret | Switch | Issue | Revoke


def user(raw: Manifest) -> User:
    meta = raw["metadata"]
    return User(
        namespace=meta["namespace"],
        name=meta["name"],
        uid=meta["uid"],
        generation=meta.get("generation", 1),
        spec=UserSpec.model_validate(raw.get("spec", {})),
        status=UserStatus.model_validate(raw.get("status", {})),
        deleting="deletionTimestamp" in meta,
    )
