"""Defines `RaftUser`, which describes a client of a RaftCluster and its permissions.

The field names are a public API and must never change.
"""

from typing import Annotated

from pydantic import Field

from .base import Model
from .status import MAP_BY_TYPE, Condition, ObservedGeneration

MAX_PREFIXES, LONGEST_PREFIX = 32, 1536  # the limits that members enforce (`oarlock.wire.auth_models`)

Prefixes = tuple[Annotated[str, Field(max_length=LONGEST_PREFIX)], ...]


class ClusterReference(Model):
    name: Annotated[str, Field(min_length=1, max_length=40, description="Name of the RaftCluster.")]
    namespace: Annotated[
        str | None,
        Field(
            min_length=1,
            max_length=63,
            description="Namespace of the RaftCluster. Defaults to the RaftUser's namespace. A RaftCluster in a "
            "different namespace must list the RaftUser's namespace in spec.auth.userNamespaces.",
        ),
    ] = None


class UserSpec(Model):
    cluster: ClusterReference = Field(description="The RaftCluster for which the operator issues the user's token.")
    read: Annotated[
        Prefixes,
        Field(
            max_length=MAX_PREFIXES,
            description="Key prefixes that the user may read, list and watch. An empty prefix matches all keys.",
        ),
    ] = ()
    write: Annotated[
        Prefixes,
        Field(
            max_length=MAX_PREFIXES,
            description="Key prefixes that the user may write, delete and lock. An empty prefix matches all keys.",
        ),
    ] = ()
    lock: Annotated[
        Prefixes,
        Field(
            max_length=MAX_PREFIXES,
            description="Name prefixes of the locks that the user may acquire and of the elections that the user may "
            "lead.",
        ),
    ] = ()
    call: Annotated[
        tuple[Annotated[str, Field(min_length=1, max_length=128)], ...],
        Field(
            max_length=256,
            description="Names of the commands and queries of a custom state machine that the user may call. `*` "
            "allows all of them.",
        ),
    ] = ()
    client_certificate: bool = Field(
        default=False,
        description="Whether the user's Secret also contains a client certificate, in the keys tls.crt and tls.key. "
        "The certificate has the same permissions as the token, and the operator renews it. The RaftCluster must set "
        "spec.tls.userCertificates. Turning this field off revokes the certificate.",
    )


class UserCondition(Condition):
    type: str = Field(description="Type of the condition: Ready, Reconciling or Stalled.")


class UserStatus(Model):
    observed_generation: ObservedGeneration = 0
    rotate_token: Annotated[
        str | None,
        Field(
            description="The last value of the oarlock.dev/rotate-token annotation that the Secret's token reflects."
        ),
    ] = None
    conditions: Annotated[
        tuple[UserCondition, ...],
        Field(
            max_length=16,
            description="Conditions of the user. Ready is True when the user's Secret contains a token that has the "
            "permissions in the spec.",
            json_schema_extra=MAP_BY_TYPE,
        ),
    ] = ()
