"""Waits until new members can serve, before they are promoted or another voter is removed.

These checks read each member's own status, so they can name the cause of a delay.
See safety rule 13 (unique peer URLs and promotion).

Details of safety rule 13 (unique peer URLs and promotion):

* `oarlock member replace` waits until the learner is intact, and has applied the commit index from the time when its
  log caught up.
* Before `oarlock member remove` or `Member.leave` removes a participating voter, a majority of the other voters must
  have applied the commit index from the start of the call. Unreachable voters are skipped. The operator instead
  requires that the other participating voters have applied the current configuration. In both cases, those voters must
  be intact, unless the leaving voter is damaged itself.
"""

import time
from typing import Final

from oarlock.admin_client.client import NON_VOTING_STATES, SEARCH_SECONDS, SILENT_SECONDS, AdminClient
from oarlock.cluster.quorum_size import spare_voters
from oarlock.cluster.remedies import replace_command
from oarlock.errors import CallError
from oarlock.wire.admin_models import State, StatusResponse
from oarlock.wire.serving import explain_unable_to_serve, is_intact

REMEDY: Final = "Check that member's log and free disk space, or allow more time (the command's --timeout)"


def wait_for_catch_up(admin: AdminClient, node_id: str, url: str) -> int:
    """Waits until the member at `url` has a recent log and has applied it. Returns the index that it had to apply.

    That index is fixed when the log has arrived, so that the wait ends under load. Raises CallError with the cause.
    """
    previous_commit, target_index = 0, None
    while True:
        _, leader = admin.leader()
        peer = leader.peers.get(node_id)
        has_log = peer is not None and peer.match_index >= (previous_commit or leader.commit_index)
        previous_commit = leader.commit_index
        if target_index is None and (has_log or leader.node_id == node_id):
            target_index = leader.commit_index
        why = _explain_delay(admin, node_id, url, target_index or leader.commit_index, leader.cluster_id)
        if not why and target_index is not None:
            return target_index
        if not admin.pause():
            why = why or f"the leader has not confirmed that the log of {node_id} is up to date"
            raise CallError(f"timed out waiting for {node_id} to catch up: {why}. {REMEDY}", reason="not_caught_up")


def check_still_caught_up(admin: AdminClient, node_id: str, url: str, target_index: int) -> None:
    """Raises CallError if the member has stopped being able to serve since `wait_for_catch_up` returned."""
    if why := _explain_delay(admin, node_id, url, target_index):
        raise CallError(f"{node_id} can no longer serve: {why}. Check that member's log", reason="not_caught_up")


def _explain_delay(admin: AdminClient, node_id: str, url: str, target_index: int, cluster_id: str | None = None) -> str:
    """Returns why the member cannot serve yet, or an empty string. Raises CallError if waiting cannot help."""
    try:
        status = admin.status(url)
    except CallError as e:
        return str(e)
    if status.node_id != node_id:
        text = f"{url} now has the node ID {status.node_id}: run `oarlock member remove {node_id}`, and start again"
        raise CallError(text, reason="not_caught_up")
    if cluster_id is not None and status.cluster_id not in (None, cluster_id):
        text = f"{node_id} now belongs to a different cluster, {status.cluster_id}"
        raise CallError(f"{text}: run `oarlock member remove {node_id}`", reason="other_cluster")
    why = explain_unable_to_serve(status, target_index)
    if status.failed or (status.state in NON_VOTING_STATES and status.state is not State.IDLE):
        raise CallError(f"{node_id} cannot catch up: {why}", reason="not_caught_up")
    return why


def wait_for_remaining_voters(admin: AdminClient, leaving_id: str) -> list[str]:
    """Before a working voter is removed, waits until a majority of the other voters can serve. Raises CallError.

    A voter that does not respond to this client counts only once the leader has received a message from it during this
    call. The leader's own check is not enough, because it counts a failed voter for another election timeout. Returns
    the node IDs of such voters if the majority depends on them, because their state could not be checked.

    The wait ends early if too many voters have lost their data. It still leaves time for a voter that has only moved to
    reach the leader.
    """
    started_at = time.monotonic()
    leader_url, leader = admin.leader()
    urls = dict(leader.peer_urls()) | {leader.node_id: leader_url}
    voters = [member.id for member in leader.configuration.voters] if leader.configuration else []
    is_emptied: dict[str, bool] = {}  # whether an Idle member responds at the voter's URL

    def status_of(node_id: str) -> StatusResponse | None:
        status = admin.try_status(urls[node_id], SEARCH_SECONDS) if node_id in urls else None
        is_emptied[node_id] = status is not None and status.state is State.IDLE
        return status if status is not None and status.node_id == node_id else None

    def has_reached_leader(node_id: str) -> bool:
        elapsed_seconds = time.monotonic() - started_at
        peer = admin.leader()[1].peers.get(node_id)
        return peer is not None and peer.contact_age_seconds is not None and peer.contact_age_seconds < elapsed_seconds

    leaving = status_of(leaving_id) if leaving_id in voters else None
    if leaving is None or leaving.state is not State.PARTICIPATING:
        return []
    remaining = [node_id for node_id in voters if node_id != leaving_id]
    spare = spare_voters(len(remaining), available=len(remaining))
    while True:
        unchecked, problems, lost = [], [], []
        for node_id in remaining:
            if (status := status_of(node_id)) is None:
                if has_reached_leader(node_id):
                    unchecked.append(node_id)
                elif is_emptied[node_id]:
                    lost.append(node_id)
                    problems.append(f"{node_id} has lost its data")
                else:
                    problems.append(f"{node_id} responds neither to this command nor to the leader")
            elif why := explain_unable_to_serve(status, leader.commit_index, may_be_damaged=not is_intact(leaving)):
                problems.append(why)
        if len(problems) <= spare:
            return unchecked if len(problems) + len(unchecked) > spare else []
        if (len(lost) > spare and time.monotonic() - started_at > SILENT_SECONDS) or not admin.pause():
            commands = " and ".join(f"`{replace_command(node_id, urls[node_id], leader_url)}`" for node_id in lost)
            remedy = f"First run {commands}" if lost else REMEDY
            code = "would_lose_quorum"  # Scripts must see the same code as when the leader rejects the removal.
            raise CallError(
                f"{leaving_id} was not removed, because too few other voters can serve: {'; '.join(problems)} ({code})."
                f" {remedy}",
                reason=code,
                problem={"code": code, "status": 409, "retryable": False},
            )
