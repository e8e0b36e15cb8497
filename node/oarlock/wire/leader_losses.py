"""Describes why a member lost its leader, for the console's timeline and the operator's Events.

A cause is a string, because a later release may report causes that this release does not know.
"""

from collections.abc import Iterable
from typing import Final

from oarlock.wire.admin_models import EventModel, StatusResponse, name_of

OWN_CAUSES: Final = ("paused", "isolated", "removed")
"""The causes that describe the reporting member, and therefore say nothing about a leader that it followed."""

EXPLANATIONS: Final = {
    "superseded": "a later term had started",
    "connection_closed": "{leader} closed its connections",
    "leader_silent": "{leader} was silent for an election timeout",
    "majority_lost": "a majority did not respond to it",
    "disk_hung": "its disk hung, was full, or was much slower than the others",
    "replication_failed": "its entries did not reach a majority",
    "failed": "it failed or was disabled",
    "removed": "{reporter} is no longer a voter",
    "paused": "{reporter} was paused",
    "isolated": "{reporter} was cut off from {leader} or from the majority",
}


def describe_loss(reporter_id: str, loss: EventModel) -> str:
    """Returns a sentence, without a period, about a loss that the member `reporter_id` recorded."""
    reporter, leader = name_of(reporter_id), name_of(loss.leader or "")
    if loss.cause == "transfer":
        reason = f" (reason: {loss.reason})" if loss.reason else ""
        return f"{leader} transferred its leadership of term {loss.term}{reason}"
    if loss.leader == reporter_id:
        text = f"{leader} stepped down as the leader of term {loss.term}"
    else:
        text = f"{reporter} lost contact with {leader}, the leader of term {loss.term}"
    if loss.cause in EXPLANATIONS:
        return f"{text}, because {EXPLANATIONS[loss.cause].format(reporter=reporter, leader=leader)}"
    return f"{text} (cause: {loss.cause})" if loss.cause else text


def explain_election(statuses: Iterable[StatusResponse], term: int) -> str:
    """Describes how the last leadership before `term` ended. Returns an empty string if no member knows.

    The previous leader's own report is preferred, because its followers observe only the symptoms.
    """
    reports = [
        (status.node_id, loss)
        for status in statuses
        if status.term == term and status.activity and (loss := status.activity.leader_loss) and loss.term < term
    ]
    last_term = max((loss.term for _, loss in reports), default=0)
    informed = [
        (reporter, loss)
        for reporter, loss in reports
        if loss.term == last_term and (reporter == loss.leader or loss.cause not in (*OWN_CAUSES, "superseded"))
    ]
    informed.sort(key=lambda report: (report[1].cause == "superseded", report[0] != report[1].leader))
    return describe_loss(*informed[0]) if informed else ""
