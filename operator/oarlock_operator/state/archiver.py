"""Defines what one reconcile knows about a cluster's archiver."""

from dataclasses import dataclass

from ..api.archive import ArchiveStatus
from ..api.base import Manifest


@dataclass(frozen=True, slots=True)
class ArchiveReport:
    """The content of `status.archive` and of the condition Archiving. None means that the condition is Unknown."""

    status: ArchiveStatus
    is_archiving: bool | None
    reason: str
    message: str


@dataclass(frozen=True, slots=True)
class ObservedArchiver:
    report: ArchiveReport
    live: Manifest | None = None  # the Deployment, if it belongs to this cluster
    update: Manifest | None = None  # the desired Deployment, if it has to be applied
