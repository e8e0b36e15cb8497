"""A model of the members that take part in a quorum recovery."""

from dataclasses import dataclass

from oarlock.quorum_recovery.steps import AdminCall, AdminFailure, AdminReply
from oarlock.wire.admin_models import (
    ConfigurationModel,
    FreezeRequest,
    FrozenResponse,
    MemberModel,
    RecoverRequest,
    RecoverResponse,
    StatusResponse,
    UnfreezeRequest,
)


def member(name: str) -> MemberModel:
    return MemberModel(id=f"{name}-0123456789abcdef", peer_url=f"http://{name}:1", client_url=f"http://{name}:2")


def configuration(
    voters: str, learners: str = "", outgoing: str = "", *, at: str = "1.1", committed: bool = True
) -> ConfigurationModel:
    groups = {"voters": voters, "learners": learners, "outgoing": outgoing}
    return ConfigurationModel(id=at, committed=committed, **{k: list(map(member, v)) for k, v in groups.items()})


CLUSTER = "main+1"
ANONYMOUS = configuration("abc")


@dataclass
class Model:
    """A member, as far as it can be frozen."""

    name: str
    last: int
    cluster: str = CLUSTER
    request: str = ""
    survivor: str | None = None
    up: bool = True

    @property
    def id(self) -> str:
        return member(self.name).id

    def serve(self, call: AdminCall, *, readable: bool = True) -> AdminReply:
        body = call.body
        if not self.up:
            return AdminFailure("", "no answer")
        if isinstance(body, FreezeRequest):
            return self._freeze(body, readable)
        if isinstance(body, UnfreezeRequest):
            if self.request != body.request_id:
                return AdminFailure("frozen_by_another", "")
            self.request, self.survivor = "", None
            return None
        if isinstance(body, RecoverRequest):
            if (self.request, self.survivor) != (body.request_id, self.id):
                return AdminFailure("not_frozen", "")
            self.cluster, self.request = f"main+{body.request_id}", ""
            return RecoverResponse(cluster_id=self.cluster, node_id=f"{self.name}-new", quarantine="q")
        return AdminFailure("not_leader", "") if "barrier" in call.path else self._status()

    def _freeze(self, body: FreezeRequest, readable: bool) -> AdminReply:
        if self.cluster != body.cluster_id:
            return AdminFailure("wrong_cluster", "")
        before, self.request = self.request == body.request_id, body.request_id
        if before and body.survivor:
            self.survivor = body.survivor
        return FrozenResponse(
            node_id=self.id,
            cluster_id=self.cluster,
            before=before,
            survivor=self.survivor,
            last_term=1,
            last_index=self.last,
            configurations=[ANONYMOUS] if readable else [],
            failure=None if readable else "no room to read it",
        )

    def _status(self) -> StatusResponse:
        return StatusResponse.model_construct(
            cluster_id=self.cluster,
            node_id=self.id,
            frozen_by=self.request or None,
            configuration=ANONYMOUS,
            role="follower",
        )


def three() -> dict[str, Model]:
    return {member(name).peer_url: Model(name, last) for name, last in (("a", 9), ("b", 8), ("c", 7))}
