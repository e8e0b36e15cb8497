"""`RaftUser`: a program that uses a RaftCluster, and the keys that are its. Names are forever, as in `spec.py`."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from .base import Model
from .status import MAP_BY_TYPE, Condition, ObservedGeneration

MAX_PREFIXES, LONGEST_PREFIX = 32, 1536  # as members take them (`oarlock.wire.auth_models`)

Prefixes = tuple[Annotated[str, Field(max_length=LONGEST_PREFIX)], ...]


class ClusterReference(Model):
    name: Annotated[str, Field(min_length=1, max_length=40, description="Name of the RaftCluster.")]
    namespace: Annotated[
        str | None,
        Field(min_length=1, max_length=63, description="Its namespace; that of the RaftUser when absent."),
    ] = None


class UserSpec(Model):
    cluster: ClusterReference = Field(description="The RaftCluster that the user gets a token for.")
    read: Annotated[
        Prefixes,
        Field(
            max_length=MAX_PREFIXES,
            description="Keys that begin so may be read, listed and watched; `''` is all keys.",
        ),
    ] = ()
    write: Annotated[
        Prefixes,
        Field(max_length=MAX_PREFIXES, description="Keys that begin so may be written, deleted, and locked."),
    ] = ()
    lock: Annotated[
        Prefixes,
        Field(max_length=MAX_PREFIXES, description="Locks and elections whose names begin so may be taken."),
    ] = ()
    call: Annotated[
        tuple[Annotated[str, Field(min_length=1, max_length=128)], ...],
        Field(max_length=256, description="Commands and queries of a state machine of your own; `*` is all."),
    ] = ()


class UserCondition(Condition):
    type: str = Field(description="Ready.")


class UserStatus(Model):
    observed_generation: ObservedGeneration = 0
    conditions: Annotated[
        tuple[UserCondition, ...],
        Field(
            max_length=16,
            description="Ready: its Secret holds a token with these rights.",
            json_schema_extra=MAP_BY_TYPE,
        ),
    ] = ()
