"""Builds observations of a cluster, for the tests of the overview's pure functions."""

from typing import Any

from oarlock.api.overview.observation import MemberReport, Observation
from oarlock.api.overview.response import overview_response
from oarlock.wire.admin_models import StatusResponse
from oarlock.wire.overview_models import OverviewResponse

NOW_MS = 1_800_000_000_000
STORAGE = {"healthy": True, "free_bytes": 5 << 30, "wal_bytes": 0, "cut_bytes": 0, "low_on_space": False}
DOWN = None


def node_id(name: str) -> str:
    return f"{name}-{'0' * 16}"


def configured(names: str) -> list[dict[str, str]]:
    return [{"id": node_id(name), "peer_url": f"http://{name}:2380", "client_url": f"http://{name}"} for name in names]


def activity(**fields: Any) -> dict[str, Any]:
    return {"commands_committed": 0, "commit_seconds": 0.0, "last_event": "1.1", **fields}


def peer(match_index: int = 5000, contact_age_seconds: float | None = 0.05, **fields: Any) -> dict[str, Any]:
    return {"match_index": match_index, "contact_age_seconds": contact_age_seconds, "progress": "replicate", **fields}


def observe(
    voters: str = "abc",
    *,
    leader: str | None = "a",
    learners: str = "",
    outgoing: str = "",
    min_voters: int = 0,
    views: dict[str, dict[str, Any]] | None = None,
    **changes: dict[str, Any] | None,
) -> Observation:
    """Returns a healthy cluster as `a` sees it. Each letter is a member.

    A keyword argument with a member's name changes fields of that member's status, and DOWN makes the member
    unreachable. `views` replaces the leader's view of members.
    """
    names = sorted({*voters, *learners, *outgoing, "a"})
    groups = {"voters": configured(voters), "learners": configured(learners), "outgoing": configured(outgoing)}
    configuration = {"id": "1.1", "committed": True, "min_voters": min_voters, **groups} if voters else None
    seen_by_leader = {name: peer() if changes.get(name, {}) is not DOWN else peer(4000, 30) for name in names}
    reports = []
    for name in names:
        if (changed := changes.get(name, {})) is DOWN:
            reports.append(MemberReport(node_id(name), f"http://{name}", None, None, "the connection was refused"))
            continue
        peers = {node_id(one): view for one, view in (seen_by_leader | (views or {})).items() if one != name}
        fields = {
            "node_id": node_id(name),
            "name": name,
            "incarnation": "0" * 16,
            "cluster_id": "test+1",
            "version": "0.8.0",
            "cluster_version": 6,
            "configuration": configuration,
            "storage": STORAGE,
            "term": 2,
            "commit_index": 5000,
            "applied_index": 5000,
            "last_index": 5000,
            "last_term": 2,
            "state": "Lagging" if name in learners else "Participating" if leader else "Isolated",
            "role": "leader" if name == leader else "follower",
            "leader": node_id(leader) if leader else None,
            "leader_contact_age_seconds": 0.05 if leader and changes.get(leader, {}) is not DOWN else 12.0,
            "state_hash": "",
            "peer_url": f"http://{name}:2380",
            "access_rights": True,
            "peers": peers if name == leader else {},
            "activity": activity(leaderless_seconds=None if leader else 12.4),
        }
        status = StatusResponse.model_validate(fields | changed)
        reports.append(MemberReport(node_id(name), f"http://{name}", status, 0.0))
    return Observation(NOW_MS, reports[0].status, tuple(reports), 0.5)


def overview(seen: Observation) -> OverviewResponse:
    return overview_response(seen, [], [])
