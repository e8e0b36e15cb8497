"""Defines the authentication state that one reconcile observes: RaftUsers, client Secrets, and registered tokens.

It also defines the steps that `controller/auth.py` performs, one per reconcile. All values are immutable.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from oarlock.tls.ca import KeyPair
from oarlock.wire.auth_models import TokenModel

from .. import names
from ..api.base import Manifest
from ..api.user import UserSpec, UserStatus

type Key = tuple[str, str]
"""Namespace and name."""


@dataclass(frozen=True, slots=True)
class User:
    """A RaftUser object as read from the API server."""

    namespace: str
    name: str
    uid: str
    generation: int
    spec: UserSpec
    status: UserStatus
    deleting: bool = False
    rotation_request: str = ""  # the value of the annotation that requests a new token

    @property
    def key(self) -> Key:
        return self.namespace, self.name

    @property
    def cluster(self) -> Key:
        """The RaftCluster that this user refers to."""
        return self.spec.cluster.namespace or self.namespace, self.spec.cluster.name

    @property
    def token_names(self) -> tuple[str, str]:
        return names.user_tokens(self.namespace, self.name)

    @property
    def token_name(self) -> str:
        """The name of the token in a new Secret."""
        return self.token_names[0]

    @property
    def certificate_prefix(self) -> str:
        return names.certificate_prefix(self.uid)


@dataclass(frozen=True, slots=True)
class ObservedAuth:
    """The authentication state as read in one reconcile.

    `users` holds all RaftUsers that refer to this cluster, even those from namespaces that the cluster does not accept.
    It is None if the RaftUsers cannot be listed.
    """

    tokens: Mapping[str, TokenModel] = field(default_factory=dict)  # by name
    users: tuple[User, ...] | None = ()
    admin: Manifest | None = None  # the administrator's Secret
    secrets: Mapping[Key, Manifest | None] = field(default_factory=dict)  # only for users checked in this reconcile
    failures: Mapping[Key, str] = field(default_factory=dict)  # the error of each user whose last step recently failed
    hidden: str = ""  # why RaftUsers cannot be listed
    unread: frozenset[str] = frozenset()  # the token names and certificate prefixes of unparsable RaftUsers


@dataclass(frozen=True, slots=True)
class NewCertificate:
    """A client certificate to issue. A renewal keeps the common name `name`. If it is empty, a new one is generated."""

    signer: KeyPair
    name: str = ""


@dataclass(frozen=True, slots=True)
class WriteSecret:
    """Write the client Secret of a user, or of the administrator if `user` is None.

    If `token` is empty, a new random token is generated.
    """

    user: User | None
    live: Manifest | None
    token: str
    certificate: KeyPair | NewCertificate | None = None


@dataclass(frozen=True, slots=True)
class SetAuth:
    """Enable or disable authentication. Enabling it requires the digest of the administrator's token."""

    on: bool
    sha256: str = ""


@dataclass(frozen=True, slots=True)
class IssueToken:
    """Register a user's token with the members, or update the permissions of that token."""

    user: User
    name: str
    sha256: str


@dataclass(frozen=True, slots=True)
class RotateToken:
    """Register a new random token as `name`, and then write it to the user's Secret, with the annotations `record`."""

    user: User
    live: Manifest
    name: str
    record: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class IssueCertificateToken:
    """Give a user's permissions to the certificates with the common name `name`."""

    user: User
    name: str


@dataclass(frozen=True, slots=True)
class RevokeToken:
    name: str


type AuthStep = WriteSecret | SetAuth | IssueToken | RotateToken | IssueCertificateToken | RevokeToken


def parse_user(raw: Manifest) -> User:
    meta = raw["metadata"]
    return User(
        namespace=meta["namespace"],
        name=meta["name"],
        uid=meta["uid"],
        generation=meta.get("generation", 1),
        spec=UserSpec.model_validate(raw.get("spec", {})),
        status=UserStatus.model_validate(raw.get("status", {})),
        deleting="deletionTimestamp" in meta,
        rotation_request=(meta.get("annotations") or {}).get(names.ROTATE_ANNOTATION, ""),
    )
