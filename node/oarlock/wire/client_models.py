"""Defines the JSON response bodies of the key, status and cluster routes on the client port (2379).

Unknown fields in responses are ignored, so that an older client can read the responses of a newer member.
"""

from __future__ import annotations

from pydantic import BaseModel, ConfigDict

from oarlock.wire.admin_models import Role, State


class _Answer(BaseModel):
    model_config = ConfigDict(extra="ignore", frozen=True)


class PutResponse(_Answer):
    """The result of a put. The key is returned in `key`, or as base64 in `key_b64` if it is not valid UTF-8."""

    key: str | None = None
    key_b64: str | None = None
    revision: int  # The store revision that this write created. It is also the key's ETag.
    version: int  # The version is 1 for a new key, and increases by one with each write.


class KeyResponse(_Answer):
    key: str | None = None
    key_b64: str | None = None
    value: str | None = None
    value_b64: str | None = None
    create_revision: int
    mod_revision: int
    version: int


class ListResponse(_Answer):
    """One page of keys. If `more` is true, `next` is the relative URL of the next page at the same revision."""

    items: list[KeyResponse]
    revision: int
    more: bool
    next: str | None = None


class CountResponse(_Answer):
    count: int
    revision: int


class ClientStatusResponse(_Answer):
    """The status that a member reports to any client."""

    state: State
    reason: str = ""
    cluster_id: str | None
    node_id: str
    version: str
    cluster_version: int
    role: Role
    term: int
    leader: str | None
    leader_contact_age_seconds: float | None
    commit_index: int
    applied_index: int
    revision: int


class ClusterMember(_Answer):
    id: str
    client_url: str
    peer_url: str
    voter: bool
    leader: bool


class ClusterResponse(_Answer):
    """The cluster's membership as this member knows it.

    `configuration_id` identifies the configuration's log entry, in the form `<term>.<index>`.
    """

    cluster_id: str | None
    configuration_id: str | None
    committed: bool
    leader: str | None
    term: int
    members: list[ClusterMember]
