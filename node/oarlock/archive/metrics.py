"""Declares the metrics of an archiver."""

from oarlock.archive.writing.state import ArchiverState
from oarlock.base.metric_declarations import Metric

ARCHIVER_METRICS: tuple[Metric[ArchiverState], ...] = (
    Metric(
        "oarlock_archive_lag_seconds",
        "gauge",
        "How much of the recent past could not be restored if the cluster were lost now. It is +Inf while it is "
        "unknown, or while nothing can be restored.",
        read=lambda state: state.lag_seconds,
    ),
    Metric(
        "oarlock_archive_gaps",
        "gauge",
        "Periods of the current timeline that cannot be restored.",
        unit="gaps",
        read=lambda state: state.gaps,
    ),
    Metric(
        "oarlock_archive_last_gap_timestamp_seconds",
        "gauge",
        "When the newest gap ended, or when the archiver last found a new gap. It is 0 if there is no gap.",
        read=lambda state: state.last_gap_ms / 1000,
    ),
    Metric(
        "oarlock_archive_earliest_timestamp_seconds",
        "gauge",
        "The earliest restorable time of the current timeline. It is absent before the first base.",
        read=lambda state: state.earliest_ms / 1000 or {},
    ),
    Metric(
        "oarlock_archive_latest_timestamp_seconds",
        "gauge",
        "The latest restorable time of the current timeline. It is absent before the first base.",
        read=lambda state: state.latest_ms / 1000 or {},
    ),
    Metric(
        "oarlock_archive_base_timestamp_seconds",
        "gauge",
        "When the newest base was taken. It is absent before the first base.",
        read=lambda state: state.base_ms / 1000 or {},
    ),
    Metric(
        "oarlock_archive_spool_bytes",
        "gauge",
        "The size of the log that waits for its upload.",
        read=lambda state: state.spool_bytes + state.backlog_bytes,
    ),
    Metric(
        "oarlock_archive_uploaded_bytes_total",
        "counter",
        "The size of the bases and log chunks that this process has stored.",
        read=lambda state: state.uploaded_bytes,
    ),
    Metric(
        "oarlock_archive_failures_total",
        "counter",
        "Failed attempts to read the log, to take a base, or to use the store.",
        unit="attempts",
        read=lambda state: state.failures,
    ),
)
