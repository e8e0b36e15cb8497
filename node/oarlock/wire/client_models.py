"""Defines the JSON response bodies of the status and cluster routes on the client port (2379).

Unknown fields in responses are ignored, so that an older client can read the responses of a newer member.
"""

from pydantic import BaseModel, ConfigDict

from oarlock.wire.admin_models import Role, State


class _Response(BaseModel):
    model_config = ConfigDict(extra="ignore", frozen=True)


class ClientStatusResponse(_Response):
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
    state_bytes: int = 0  # The size of a snapshot taken now.
    recovered_from: str | None = None  # The previous cluster ID, if a quorum recovery used this member's data.


class ClusterMember(_Response):
    id: str
    client_url: str
    peer_url: str
    voter: bool
    leader: bool


class ClusterResponse(_Response):
    """The cluster's membership as this member knows it.

    `configuration_id` identifies the configuration's log entry, in the form `<term>.<index>`.
    """

    cluster_id: str | None
    configuration_id: str | None
    committed: bool
    leader: str | None
    term: int
    members: list[ClusterMember]
