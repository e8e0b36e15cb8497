"""Merges the event histories of all members into one timeline. This module does no I/O.

Several members report the same election or membership change. The timeline lists it once, at the earliest reported
time. Members report the age of each event instead of a timestamp. Differences between their clocks therefore do not
affect the order of the events.
"""

from collections.abc import Iterable
from typing import Final

from oarlock.wire.admin_models import EventModel, name_of
from oarlock.wire.leader_losses import OWN_CAUSES, describe_loss
from oarlock.wire.overview_models import OverviewEvent

EVENTS_PER_KIND: Final = 20


class Timeline:
    """Keeps the newest `EVENTS_PER_KIND` events of each kind. See safety rule 33 (bounded resources)."""

    def __init__(self) -> None:
        self._by_kind: dict[str, dict[str, OverviewEvent]] = {}
        self.events: list[OverviewEvent] = []  # newest first

    def merge(self, reporter: str, events: Iterable[EventModel], now_ms: int) -> None:
        """Adds the events that the member `reporter` reported at `now_ms`. Events of unknown kinds are ignored."""
        for event in events:
            if (described := _describe(reporter, event)) is None:
                continue
            key, text = described
            events_by_key = self._by_kind.setdefault(event.kind, {})
            time_ms = now_ms - round(event.age_seconds * 1000)
            known = events_by_key.get(key)
            if known is not None and event.kind == "transferred":  # Only the previous leader reports the reason.
                time_ms, text = min(time_ms, known.time_ms), text if event.reason else known.text
            if known is None or time_ms < known.time_ms or event.reason:
                events_by_key[key] = OverviewEvent(time_ms=time_ms, kind=event.kind, text=text)
        for kind, events_by_key in self._by_kind.items():
            self._by_kind[kind] = dict(
                sorted(events_by_key.items(), key=lambda item: item[1].time_ms)[-EVENTS_PER_KIND:]
            )
        merged = [event for events_by_key in self._by_kind.values() for event in events_by_key.values()]
        self.events = sorted(merged, key=lambda event: event.time_ms, reverse=True)


def _describe(reporter: str, event: EventModel) -> tuple[str, str] | None:
    """Returns a deduplication key and a description for an event that the member `reporter` reported.

    If several members report the same event, their reports get the same key.
    """
    name, leader, own_key = name_of(reporter), name_of(event.leader or ""), f"{reporter} {event.id}"
    match event.kind:
        case "started":
            return own_key, f"{name} started"
        case "elected":
            return str(event.term), f"{leader} was elected leader for term {event.term}"
        case "transferred":
            return str(event.term), describe_loss(reporter, event)
        case "leader_lost" | "superseded" if event.leader == reporter:
            return f"{event.term} stepped down", describe_loss(reporter, event)
        case "leader_lost":
            subject = reporter if event.cause in OWN_CAUSES else event.leader
            return f"{event.term} {event.cause} {subject}", describe_loss(reporter, event)
        case "membership":
            changes = [f"{name_of(node_id)} became a voter" for node_id in event.voters]
            changes += [f"{name_of(node_id)} became a learner" for node_id in event.learners]
            changes += [f"{name_of(node_id)} was removed" for node_id in event.removed]
            return f"{event.term}.{event.index} {changes}", ", ".join(changes)
        case "snapshot_taken":
            return own_key, f"{name} took a snapshot at index {event.index}"
        case "snapshot_installed":
            return own_key, f"{name} installed a snapshot at index {event.index}"
    return None
