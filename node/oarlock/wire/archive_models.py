"""Defines the JSON that `oarlock archive` prints and serves. Times are in RFC 3339 format, in UTC.

The writer and the reader may be of different versions, so unknown fields are ignored.
"""

from pydantic import BaseModel, ConfigDict


class _Model(BaseModel):
    model_config = ConfigDict(extra="ignore", frozen=True)


class ArchiverStatus(_Model):
    """The response to `GET /status` on an archiver. It describes the timeline that the archiver writes."""

    timeline: str = ""
    earliest_time: str | None = None  # None until the first base is stored
    latest_time: str | None = None
    lag_seconds: float | None = (
        None  # Every write that was acknowledged this long ago can be restored. None is unknown.
    )
    gaps: int = 0
    problem: str = ""  # See `oarlock.archive.writing.state.Problem`. It is empty if there is no problem.
    message: str = ""


class PointModel(_Model):
    revision: int
    time: str


class SpanModel(_Model):
    start: PointModel
    end: PointModel


class TimelineModel(_Model):
    timeline: str
    ranges: tuple[SpanModel, ...]  # Every point of a range can be restored, with the two exceptions below.
    gaps: tuple[SpanModel, ...]
    bases: int
    size_bytes: int
    encrypted: bool
    note: str = ""
    doubtful: tuple[SpanModel, ...] = ()  # the ranges before a repair, in which any point may be refused
    uncertain_times: tuple[SpanModel, ...] = ()  # the periods in which a time, but no revision, may be refused
    unread_chunks: int = 0  # the log objects that were not checked for wrong clocks


class ArchiveListing(_Model):
    """The output of `oarlock archive list`. The newest timeline comes last."""

    location: str
    owner: str = ""
    timelines: tuple[TimelineModel, ...] = ()


class Extracted(_Model):
    """The output of `oarlock archive extract`."""

    timeline: str
    index: int
    revision: int
    time: str  # a time at which the cluster had this state
    last_write_time: str | None = None
    keys: int = 0
    content_hash: str = ""
    highest_revision: int = 0  # the highest revision in the whole archive
    access_rights: bool | None = None  # whether clients needed a token; earlier releases do not report it
