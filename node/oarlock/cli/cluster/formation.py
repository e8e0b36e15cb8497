"""Forms a cluster of all members that `oarlock cluster bootstrap` lists: it bootstraps one, and adds the others.

Invariants:
* Nothing changes unless every member responds, and is either Idle or part of the cluster that this command has begun.
* The members determine both the first member and the request ID. A concurrent or repeated run therefore sends the same
  request to the same member, whatever its host and the order of its URLs. That member rejects any other request.
* Members are added only while the cluster still rejects writes, and no member is ever removed.
"""

import hashlib
import time
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from oarlock.admin_client.client import AdminClient, after_change
from oarlock.admin_client.first_member import check_no_known_cluster, member_to_bootstrap
from oarlock.admin_client.membership_edits import member_of
from oarlock.cli.cluster.bootstrap_from_backup import EMBEDDED_ADVICE, NOT_EMPTY_CODES
from oarlock.cli.cluster.member import add_member
from oarlock.cli.cluster.protection import check_advertised_urls
from oarlock.cli.cluster.running_cluster import check_no_running_cluster
from oarlock.cli.output import UNKNOWN, CommandError, print_note
from oarlock.cluster.quorum_size import spare_voters
from oarlock.errors import CallError
from oarlock.wire.admin_models import BootstrapResponse, State, StatusResponse

STARTUP_SECONDS = 10.0  # The command waits this long for members that have just been started.
RESUME = "run the same command again to resume"

Created = tuple[BootstrapResponse, list[str]]
"""The first member's response, and what the user must still do."""


class FirstMember(NamedTuple):
    url: str
    status: StatusResponse


def form_cluster(
    admin: AdminClient,
    urls: Sequence[str],
    body: dict[str, Any],
    create: Callable[[FirstMember, dict[str, Any]], Created],
    *,
    restores: bool,
    force_empty: bool,
    plaintext: bool,
) -> Created:
    """Returns the result of `create` once all members are voters. Raises CallError.

    `body` is the bootstrap request, whose `request_id` may be None. `create` sends that request to the first member.
    `force_empty` permits members that know of an existing cluster. So does `restores`, if that cluster has no leader.
    `plaintext` permits members that advertise URLs without TLS.
    """
    members = read_statuses(admin, urls)
    if not plaintext:
        check_advertised_urls(members)
    _check_compatible(members)
    _check_quorum(members)
    url, *others = ordered = sorted(members, key=lambda url: members[url].node_id)
    # A concurrent run changes the first member before any other, so its status must be the most recent one.
    members[url] = admin.status(url)
    first, admin.urls = FirstMember(url, members[url]), [url]
    is_new = member_to_bootstrap(ordered, members) is not None
    _check_empty(members, None if is_new else first.status.cluster_id)
    if is_new and restores:
        check_no_running_cluster(admin, members)
    elif is_new and not force_empty:
        check_no_known_cluster(members)
    try:
        response, advice = create(first, body | {"request_id": body["request_id"] or _request_id(first, members, body)})
    except CallError as error:
        if error.problem.get("code") in NOT_EMPTY_CODES:
            raise not_empty(url, admin.status(url), members) from None
        raise
    if not is_new:
        if not admin.configuration().min_voters:
            _check_complete(admin, members, response)
            return response, advice
        print_note(f"continuing with the cluster {response.cluster_id}, which another run of this command has created")
    for number, other in enumerate(others, 2):
        _add(admin, other, f"member {number} of {len(members)}", response.cluster_id, ordered[: number - 1])
    return response, advice


def not_empty(url: str, status: StatusResponse, members: dict[str, StatusResponse] | None = None) -> CommandError:
    text = f"{url} already belongs to the cluster {status.cluster_id}"
    for other_url, other in (members or {}).items():
        if other.has_lost_data and other.known_cluster and other.known_cluster.cluster_id == status.cluster_id:
            text += f", so keep its data directory. Nothing was changed. {other_url} reports: {other.reason}"
            return CommandError(text, reason="other_cluster")
    text += (
        ", so it cannot be part of a new one. Keep its data directory, unless you want to discard that cluster's data."
        " To change that cluster, use `oarlock member add` or `oarlock member replace`. To resume an interrupted run,"
        " repeat its options and members. With --archive, also use the same host, user and TMPDIR"
    )
    return CommandError(f"{text}. {EMBEDDED_ADVICE}" if status.is_embedded else text, reason="other_cluster")


def read_statuses(admin: AdminClient, urls: Sequence[str]) -> dict[str, StatusResponse]:
    """Returns the status of each member, and waits for members that have just been started. Raises CallError."""
    deadline = time.monotonic() + STARTUP_SECONDS
    members: dict[str, StatusResponse] = {}
    for url in urls:
        status = _started_status(admin, url, deadline)
        for other_url, other in members.items():
            if other.node_id == status.node_id:
                raise CommandError(f"{other_url} and {url} lead to the same member: give each member once")
        members[url] = status
    return members


def _started_status(admin: AdminClient, url: str, deadline: float) -> StatusResponse:
    """Waits until `deadline` for a member whose port is closed, or that is still opening an empty data directory."""
    while True:
        try:
            status = admin.status(url)
        except CallError as error:
            if error.reason != "unreachable" or time.monotonic() > deadline or not admin.pause():
                text = f"{str(error).rstrip('. ')}. Nothing was changed, because every listed member must respond"
                raise CommandError(text, reason=error.reason, problem=error.problem) from None
        else:
            is_starting = status.state is State.REPLAYING and status.cluster_id is None
            if not is_starting or time.monotonic() > deadline or not admin.pause():
                return status


def _check_compatible(members: dict[str, StatusResponse]) -> None:
    """Raises CallError for settings that would stop the command only after it has created the cluster."""
    advertised: dict[str, str] = {}
    for url, status in members.items():
        if (other := advertised.setdefault(member_of(status, promote=False).peer_url, url)) != url:
            raise CommandError(
                f"{other} and {url} both advertise the peer URL {status.peer_url}: give each member its own --peer-url"
            )
    if len(scopes := sorted({status.scope for status in members.values() if status.scope})) > 1:
        raise CommandError(
            f"the members have different scopes ({', '.join(scopes)}): check the URLs, and each member's --scope"
        )


def _check_quorum(members: dict[str, StatusResponse]) -> None:
    """Raises CommandError if a member's own configuration shows that too many voters were emptied to elect a leader."""
    empty = {status.peer_url or url: status.node_id for url, status in members.items() if status.cluster_id is None}
    for url, status in members.items():
        if (configuration := status.configuration) is None:
            continue
        lost = [voter.id for voter in configuration.all_voters if empty.get(voter.peer_url, voter.id) != voter.id]
        halves = configuration.halves
        if any(spare_voters(len(half), available=sum(m.id not in lost for m in half)) < 0 for half in halves):
            raise CommandError(
                f"{url} belongs to the cluster {status.cluster_id}, which has lost its quorum: empty members have taken"
                f" the place of {', '.join(lost)}. Nothing was changed. To keep the data, run `oarlock cluster recover"
                f" --peer {','.join(members)}`, with --gone for each node ID whose data is permanently lost. To discard"
                " the data, empty the remaining data directories, and run this command again with --force-empty",
                reason="other_cluster",
            )


def _check_empty(members: dict[str, StatusResponse], cluster_id: str | None) -> None:
    """Raises CommandError unless every member is Idle, or belongs to the cluster `cluster_id`."""
    for url, status in members.items():
        if status.cluster_id not in (None, cluster_id):
            raise not_empty(url, status, members)
        if status.cluster_id is None and status.state is not State.IDLE:
            raise CommandError(f"{url} is {status.state}, but a new cluster needs Idle members. {status.reason}")


def _request_id(first: FirstMember, members: dict[str, StatusResponse], body: dict[str, Any]) -> str:
    """Identifies the other members by name, so that a run can resume after one of them got a new URL or disk."""
    key = ascii((first.status.node_id, sorted(status.name for status in members.values()), body["min_voters"]))
    return hashlib.sha256(key.encode()).hexdigest()[:32]


def _check_complete(admin: AdminClient, members: dict[str, StatusResponse], response: BootstrapResponse) -> None:
    """Raises CallError if an earlier run has finished, and success would now misrepresent the members or the data."""
    admin.wait_until(lambda _: True, "the last membership change")
    _, leader = admin.leader()
    assert leader.configuration is not None, "a leader has a configuration"
    voters = {member.id for member in leader.configuration.voters}
    formed = f"an earlier run has already formed the cluster {response.cluster_id}"
    for url, status in members.items():
        if status.node_id not in voters:
            advice = "To change the members, use `oarlock member add` or `oarlock member replace`"
            if status.has_lost_data:
                advice = f"{url} reports: {status.reason}"
            raise CommandError(
                f"{formed}, and {status.node_id} at {url} is not one of its voters. Nothing was changed. {advice}",
                reason="other_cluster",
            )
    if response.restored is not None and leader.revision > response.restored.revision:
        raise CommandError(
            f"{formed}, and its data has changed since then. Nothing was restored now. To restore the data again, start"
            " the members with empty data directories",
            reason="other_cluster",
        )
    print_note(f"{formed}; it keeps its data")


def _add(admin: AdminClient, url: str, description: str, cluster_id: str, joined: Sequence[str]) -> None:
    """Adds the member at `url` to the cluster `cluster_id`, whose voters have the URLs `joined`."""
    try:
        print_note(f"adding {description}")
        add_member(admin, url, as_learner=False, advice=RESUME)
    except CallError as error:
        status = admin.try_status(url)
        if status is not None and status.cluster_id not in (None, cluster_id):
            raise CommandError(
                f"{url} has joined the cluster {status.cluster_id} in the meantime, probably through a run with"
                f" different members. The cluster {cluster_id}, which this run created, is incomplete and rejects"
                f" writes. To abandon it, empty the data directory of {' and of '.join(joined)}, with the member"
                " stopped. Then use `oarlock member add` to extend the other cluster, or bootstrap with other members",
                UNKNOWN,
                reason="other_cluster",
            ) from None
        print_note("the cluster exists, but it rejects writes until every member has joined")
        if error.unknown:
            raise
        with after_change(f"the cluster was created: {RESUME}"):
            raise
