"""Tests the cause that each member of a cluster of cores reports for a lost leader."""

import pytest
from structlog.testing import capture_logs
from tests.support.raft.cluster import CoreCluster, node_id, short

from oarlock.raft import roles
from oarlock.raft.errors import InvariantViolated
from oarlock.raft.leadership_events import MAX_LEADERSHIP_EVENTS
from oarlock.raft.messages import Vote
from oarlock.runtime.event_history import EventHistory
from oarlock.runtime.leadership_reporter import PAUSE_LOG_SECONDS, LeadershipReporter
from oarlock.runtime.metrics import Counters


class ReportingCluster(CoreCluster):
    """A cluster that `a` leads, with a reporter for each member."""

    def __init__(self, voters: str = "abc", learners: str = "") -> None:
        super().__init__(voters, learners)
        self.histories = {name: EventHistory(lambda: self.now, 0) for name in voters + learners}
        self.reporters = {name: LeadershipReporter(Counters(), history) for name, history in self.histories.items()}
        self.elect("a")
        self.run(0.5)

    def tick(self) -> None:
        super().tick()
        for name, reporter in self.reporters.items():
            reporter.report(self[name], self.now)

    def partition(self, left: str, right: str) -> None:
        pairs = [(node_id(one), node_id(other)) for one in left for other in right]
        self.cut = pairs + [(other, one) for one, other in pairs]

    def pause(self, name: str, seconds: float) -> None:
        self.nodes[node_id(name)].up = False
        self.run(seconds)
        self.nodes[node_id(name)].up = True
        self.reporters[name].resumed(seconds, self.now)

    def transfer(self, target: str) -> None:
        self.input(self.nodes[node_id("a")], lambda core: core.transfer(node_id(target), self.now, "update"))

    def causes(self) -> dict[str, str]:
        """Lets the cluster settle, and returns each member's cause for its only loss, which must be that of `a`."""
        self.run(6)
        losses = [
            (name, event) for name, history in self.histories.items() for event in history.events() if event.cause
        ]
        assert [short(event.leader) for _, event in losses] == ["a"] * len(dict(losses))
        return {name: f"{event.cause} {event.reason}".strip() for name, event in losses}


def test_no_member_reports_a_transfer_as_a_failure() -> None:
    cluster = ReportingCluster("abc", "d")
    cluster.transfer("b")
    assert cluster.causes() == {"a": "transfer update", "b": "transfer", "c": "transfer", "d": "superseded"}
    assert "leader_lost" not in {event.kind for history in cluster.histories.values() for event in history.events()}


@pytest.mark.parametrize(("name", "cause"), [("a", "transfer update"), ("c", "superseded")])
def test_member_that_misses_the_vote_request_of_a_transfer_reports_no_failure(name: str, cause: str) -> None:
    cluster = ReportingCluster()
    cluster.transfer("b")
    while cluster.network:
        message = cluster.network.pop(0)
        if not (isinstance(message, Vote) and message.to == node_id(name)):
            cluster.deliver(message)
    assert cluster.causes()[name] == cause


def test_removed_leader_reports_its_removal_and_does_not_blame_its_successor() -> None:
    cluster = ReportingCluster()
    cluster.change("a", "bc")
    cluster.run(6)
    losses = [(short(event.leader), event.cause, event.reason) for event in cluster.histories["a"].events()[1:]]
    assert losses == [("a", "transfer", "removal"), ("b", "removed", "")]


def test_failed_transfer_is_logged_and_does_not_explain_a_later_loss() -> None:
    cluster = ReportingCluster("abc", "d")
    cluster.partition("a", "bcd")
    with capture_logs() as lines:
        cluster.transfer("b")
        assert cluster.causes() == {"a": "majority_lost", **dict.fromkeys("bcd", "leader_silent")}
    assert (lines[0]["event"], lines[0]["reason"]) == ("leadership_transfer_started", "update")


def test_leader_reports_its_hung_disk() -> None:
    cluster = ReportingCluster()
    cluster.nodes[node_id("a")].disk_stalls = True
    cluster.propose("a")
    assert cluster.causes() == {"a": "disk_hung", "b": "transfer", "c": "transfer"}


@pytest.mark.parametrize(
    ("name", "causes"), [("a", {"a": "paused", "b": "leader_silent", "c": "leader_silent"}), ("b", {"b": "paused"})]
)
def test_paused_member_blames_itself(name: str, causes: dict[str, str]) -> None:
    cluster = ReportingCluster()
    cluster.pause(name, 3)
    assert cluster.causes() == causes


def test_earlier_pause_does_not_excuse_a_silent_leader() -> None:
    cluster = ReportingCluster()
    cluster.pause("b", 0.8)
    cluster.run(0.5)
    cluster.partition("a", "bc")
    assert cluster.causes()["b"] == "leader_silent"


@pytest.mark.parametrize("heals", [False, True])
@pytest.mark.parametrize(("cut_off", "unreachable"), [("b", "a"), ("b", "acde"), ("bc", "ade")])
def test_isolated_followers_do_not_blame_the_leader(cut_off: str, unreachable: str, heals: bool) -> None:
    cluster = ReportingCluster("abcde")
    cluster.partition(cut_off, unreachable)
    cluster.run(2)
    if heals:
        cluster.cut = []
    assert cluster.causes() == dict.fromkeys(cut_off, "isolated")


def test_pauses_are_logged_at_a_limited_rate() -> None:
    reporter = ReportingCluster().reporters["a"]
    with capture_logs() as lines:
        for now in (0, 1, 2, PAUSE_LOG_SECONDS):
            reporter.resumed(0.9, now)
    assert [(line["paused_ms"], line["omitted"]) for line in lines] == [(900, 0), (900, 2)]


def test_core_keeps_a_limited_number_of_events() -> None:
    cluster = ReportingCluster()
    for target in "bc" * MAX_LEADERSHIP_EVENTS:
        cluster.transfer(target)
    assert len(cluster["a"].take_leadership_events()) == MAX_LEADERSHIP_EVENTS


def test_harness_detects_a_loss_without_a_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = ReportingCluster()
    monkeypatch.setattr(roles, "_record_loss", lambda *_: None)
    cluster.transfer("b")
    with pytest.raises(InvariantViolated, match="each loss of a leader has one cause"):
        cluster.settle()
