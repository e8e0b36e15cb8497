"""Defines the response body of `GET /v1/overview`, which the web console and `oarlock top` display.

Unknown fields are ignored, and most enumerations are plain strings, so that an older program can read the response of a
newer member. Times are Unix times in milliseconds on the responding member's clock.
"""

from typing import Literal

from pydantic import BaseModel, ConfigDict

from oarlock.cluster.problems import Severity
from oarlock.wire.machine_summary import MachineSummary

Level = Literal["healthy", "warning", "critical"]


class _Response(BaseModel):
    model_config = ConfigDict(extra="ignore", frozen=True)


class Verdict(_Response):
    """The health of the cluster in one sentence."""

    level: Level
    text: str
    tolerated_failures: int  # The number of further voters that can fail before the cluster loses its quorum.


class OverviewProblem(_Response):
    """A problem that the overview shows. A problem with the severity `notice` does not affect the cluster's overall
    health."""

    code: str
    severity: Severity
    member: str | None  # The node ID, or None if the problem concerns the whole cluster.
    summary: str
    detail: str
    runbook: str  # The section of the runbook, as in `docs/runbook.md#oarlocknoleader`.
    remedy: str = ""  # for Kubernetes if the responding member runs in a Pod, and otherwise for hosts


class OverviewMember(_Response):
    """The status of one member.

    If the member is unreachable, `version` and the fields after it come from the last status that it reported, if any.
    """

    id: str
    name: str
    client_url: str
    voter: bool
    health: Level
    reachable: bool  # Whether the member responded to the latest status request.
    role: str | None  # leader | follower | candidate | learner | deposed, or None if the role is unknown.
    state: str  # A member state such as Participating, or else Unreachable or Unknown.
    commit_lag: int | None  # The number of committed entries that the member has not acknowledged to the leader.
    report_age_seconds: float | None  # The age of the member's last report, or None if there is no report.
    version: str | None = None
    term: int | None = None
    commit_index: int | None = None
    apply_lag: int | None = None  # The number of entries up to `commit_index` that the member has not applied.
    free_bytes: int | None = None
    certificate_expires_ms: int | None = None
    class_version: int | None = None  # The version of the state machine class that the member runs.


class OverviewMachine(MachineSummary):
    """The status of a custom state machine. `text` describes the other fields in sentences."""

    text: str


class OverviewEvent(_Response):
    time_ms: int
    # started | leader_lost | transferred | superseded | elected | membership | snapshot_taken | snapshot_installed
    kind: str
    text: str


class OverviewSample(_Response):
    """One data point for the overview's charts.

    The rates cover the time since the previous sample. A value is None if it could not be measured.
    """

    time_ms: int
    writes_per_second: float | None
    commit_latency_ms: float | None
    commit_lag: int | None
    apply_lag: int | None
    leaderless: bool = False  # Whether the cluster had no leader, as far as the reporting members knew.


class OverviewResponse(_Response):
    """The status of the whole cluster, as the member `seen_by` sees it."""

    time_ms: int  # The time of the collection. Pass it as `after` to wait for the next collection.
    seen_by: str
    cluster_id: str | None
    leader: str | None
    term: int
    leaderless_seconds: float | None  # The time since the leader was lost. None if there is a leader, or if unknown.
    verdict: Verdict
    problems: list[OverviewProblem]  # The most severe problem is first.
    members: list[OverviewMember]  # Sorted by name.
    events: list[OverviewEvent]  # The newest event is first.
    samples: list[OverviewSample]  # The oldest sample is first.
    machine: OverviewMachine | None = None  # None for the key-value store.
    history: list[OverviewSample] = []  # The samples that the members recorded in the last 15 minutes, oldest first.
