"""Tests a member's event history, the merged timeline, and the samples for the charts."""

from itertools import count, permutations
from typing import Any

from tests.support.overview_observations import DOWN, activity, node_id, observe, peer

from oarlock.api.overview import samples, timeline
from oarlock.api.overview.samples import History, Samples
from oarlock.api.overview.timeline import Timeline
from oarlock.raft.types import NOBODY, Configuration, Member, PlacedConfiguration
from oarlock.runtime import event_history, load_history
from oarlock.runtime.event_history import EventHistory, MembershipChange
from oarlock.runtime.load_history import LoadHistory, Reading
from oarlock.wire.admin_models import EventModel, SampleModel


def new_history() -> EventHistory:
    return EventHistory(count().__next__, started_ms=7)


def placed(index: int, voters: str, learners: str = "", outgoing: str = "") -> PlacedConfiguration:
    groups = (tuple(Member(name, "", "") for name in names) for names in (voters, learners, outgoing))
    return PlacedConfiguration(index, 1, Configuration(*groups))


def event(kind: str, age_seconds: float, **fields: Any) -> EventModel:
    return EventModel(id=f"{kind}{age_seconds}", kind=kind, age_seconds=age_seconds, **fields)


def reading(at: float, **fields: Any) -> Reading:
    return Reading(at, False, False, True, 0, 0, 0.0, None, 0, 0.0)._replace(**fields)


def reported(age_seconds: float, **fields: Any) -> SampleModel:
    unmeasured = dict.fromkeys(("writes_per_second", "commit_latency_ms", "commit_lag"))
    defaults = {"is_leader": False, "leaderless": False, "apply_lag": 0, **unmeasured}
    return SampleModel(age_seconds=age_seconds, **defaults | fields)


def test_history_records_only_the_elections_that_the_member_witnessed() -> None:
    history = new_history()
    found_at_start, reconnected = [("b", 4)], [(NOBODY, 4), ("b", 4)]
    transferred, failed_over = [(NOBODY, 5), ("c", 5)], [(NOBODY, 5), (NOBODY, 6), ("a", 7)]
    for leader, term in (*found_at_start, *reconnected, *transferred, *failed_over):
        history.leader_changed("a", leader, term)
        assert (history.leader_lost_at is None) == bool(leader)
    assert [(one.kind, one.leader, one.term) for one in history.events()[1:]] == [
        ("elected", "c", 5),
        ("elected", "a", 7),
    ]


def test_history_records_each_membership_change_once_and_none_from_before_the_member_joined() -> None:
    history = new_history()
    steps = [placed(1, "a"), placed(2, "ab"), placed(3, "ab", "c"), placed(4, "ac", outgoing="ab"), placed(5, "ac")]
    for step in (*steps, placed(6, "ac", "d")):
        history.configuration_changed("c", step)
    assert [(one.index, one.change) for one in history.events()[1:]] == [
        (4, MembershipChange(voters=("c",), removed=("b",))),
        (6, MembershipChange(learners=("d",))),
    ]


def test_history_is_bounded_and_snapshots_do_not_evict_an_election() -> None:
    history = new_history()
    history.leader_changed("a", "a", 1)
    for index in range(100):
        history.record("snapshot_taken", 1, index)
    kinds = [one.kind for one in history.events()]
    assert kinds == ["started", "elected", *["snapshot_taken"] * event_history.EVENTS_PER_KIND]
    assert (history.events()[-1].index, history.events()[-1].id) == (99, history.last_id)


def test_timeline_lists_a_shared_event_once_at_its_earliest_time() -> None:
    merged, elected = Timeline(), {"term": 3, "leader": node_id("b")}
    merged.merge(node_id("a"), [event("elected", 5, **elected), event("snapshot_taken", 1, index=9)], 100_000)
    merged.merge(node_id("b"), [event("elected", 8, **elected), event("snapshot_taken", 1, index=9)], 101_000)
    merged.merge(node_id("c"), [event("elected", 1, **elected), event("a kind of a later release", 0)], 102_000)
    assert [(one.time_ms, one.text) for one in merged.events] == [
        (100_000, "b took a snapshot at index 9"),
        (99_000, "a took a snapshot at index 9"),
        (93_000, "b was elected leader for term 3"),
    ]


def test_timeline_keeps_the_newest_events_of_each_kind() -> None:
    merged = Timeline()
    snapshots = [event("snapshot_taken", age) for age in range(100)]
    merged.merge(node_id("a"), [event("membership", 500, voters=[node_id("c")], removed=[node_id("b")])], 1_000_000)
    merged.merge(node_id("a"), snapshots, 1_000_000)
    assert len(merged.events) == timeline.EVENTS_PER_KIND + 1
    assert (merged.events[0].time_ms, merged.events[-1].text) == (1_000_000, "c became a voter, b was removed")


def test_sample_has_the_rates_since_the_previous_sample_and_the_lag_of_responding_members() -> None:
    recorded = Samples()
    recorded.add(observe(a={"revision": 100, "activity": activity(commands_committed=100, commit_seconds=1)}), 0)
    leader = {"revision": 300, "activity": activity(commands_committed=300, commit_seconds=1.5)}
    first, second = recorded.add(observe(a=leader, b={"applied_index": 4990}, c=DOWN, views={"b": peer(4997)}), 2)
    assert (first.writes_per_second, first.commit_latency_ms) == (None, None)
    assert (second.writes_per_second, second.commit_latency_ms, second.commit_lag, second.apply_lag) == (
        100,
        2.5,
        3,
        10,
    )


def test_commit_latency_is_missing_after_a_leader_change_and_under_an_older_leader() -> None:
    for changed in ({"term": 3, "activity": activity(commands_committed=9, commit_seconds=1)}, {"activity": None}):
        recorded = Samples()
        recorded.add(observe(), 0)
        latest = recorded.add(observe(a={"revision": 5, **changed}), 1)[-1]
        assert (latest.writes_per_second, latest.commit_latency_ms) == (5, None)


def test_samples_are_bounded_and_have_no_rate_across_a_pause() -> None:
    recorded, seen = Samples(), observe()
    lengths = [len(recorded.add(seen, quarter / 4)) for quarter in range(1000)]
    assert max(lengths) == samples.WINDOW_SECONDS + 1
    (after_pause,) = recorded.add(seen, 1000)
    assert after_pause.writes_per_second is None


def test_member_does_not_record_catching_up_as_writes() -> None:
    recorded, lost = LoadHistory(), {"leaderless": True, "is_current": False}
    recorded.add(reading(0, revision=100))
    recorded.add(reading(5, revision=150, commands_committed=50, commit_seconds=0.1))
    recorded.add(reading(10, revision=160, commands_committed=50, **lost))
    recorded.add(reading(15, revision=160, commands_committed=50, **lost))
    recorded.add(reading(20, revision=9000, commands_committed=50, is_current=False))
    recorded.add(reading(25, revision=90_000, commands_committed=50))
    recorded.add(reading(30, revision=10**9, commands_committed=50, started_at=27))  # A repair raised the revision.
    assert [one.writes_per_second for one in recorded.samples] == [None, 10, 2, 0, None, None, None]
    assert [one.commit_latency_ms for one in recorded.samples] == [None, 2, None, None, None, None, None]


def test_recorded_and_merged_samples_are_limited_to_fifteen_minutes() -> None:
    """Tests safety rule 33 (bounded resources)."""
    recorded, merged = LoadHistory(), History()
    for at in range(0, 2000, load_history.INTERVAL_SECONDS):
        recorded.add(reading(at))
    assert [recorded.samples[0].at, recorded.samples[-1].at] == [1100, 1995]
    merged.merge([reported(age) for age in range(-2000, 2000)], 5000, 5_000_000)
    assert [len(merged.recent(now)) for now in (5000, 5600, 5900)] == [180, 60, 0]


def test_merged_history_prefers_the_leader_to_a_member_that_was_cut_off() -> None:
    alone = {"leaderless": True, "writes_per_second": 0}
    leading = {"is_leader": True, "writes_per_second": 7, "commit_latency_ms": 2, "commit_lag": 3}
    members = [
        [reported(14, **alone, apply_lag=9), reported(9, **alone), reported(4, **alone)],
        [reported(13, **leading)],
        [reported(12, writes_per_second=6), reported(7, writes_per_second=6), reported(2)],
    ]
    for order in permutations(members):
        merged = History()
        for member in (*order, *order):
            merged.merge(member, 100, 1_000_000)
        assert [tuple(one.model_dump().values()) for one in merged.recent(100)] == [
            (987_000, 7, 2, 3, 9, False),
            (993_000, 6, None, None, 0, False),
            (996_000, 0, None, None, 0, True),
        ]
