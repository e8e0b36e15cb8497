"""Resolves a point of an archive for `kubectl raft restore`, and proves in a temporary Pod that it is restorable."""

from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import Annotated, Any

import typer
from pydantic import ValidationError

from oarlock.base.stdio import printable
from oarlock.base.times import format_time, parse_time, unix_ms
from oarlock.cli.output import USAGE, CommandError, print_note
from oarlock.cli.safe_text import plural
from oarlock.cluster.revision_jump import MAX_REVISION
from oarlock.wire.archive_models import ArchiveListing, Extracted
from oarlock_kubectl.listing_pod import ListingPod
from oarlock_kubectl.options import optional_name
from oarlock_kubectl.restore.source import VerifiedBackup
from oarlock_kubectl.store_options import name_or_location
from oarlock_operator.api.archive import ARCHIVING
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.destination import Destination
from oarlock_operator.api.spec import Spec
from oarlock_operator.api.status import Condition, serves_reads
from oarlock_operator.backups.job_protocol import ArchiveNote, format_location


def _option(text: str, *names: str, **settings: Any) -> Any:
    return typer.Option(*names, help=text, rich_help_panel="Restore from an archive", show_default=False, **settings)


ArchiveOption = Annotated[
    str,
    _option(
        "Archive to restore from: the name of a RaftCluster that has spec.archive, s3://BUCKET/PREFIX, "
        "azure://ACCOUNT/CONTAINER/PREFIX or pvc://CLAIM/PATH. The default is the archive of the cluster NAME.",
        metavar="ARCHIVE",
        callback=name_or_location,
    ),
]
TimeOption = Annotated[
    str | None, _option("Time to restore, such as '10m ago' or 2027-01-31T15:05:00+01:00.", "--time")
]
RevisionOption = Annotated[int | None, _option("Revision to restore.", min=0, max=MAX_REVISION)]
TimelineOption = Annotated[str, _option("Timeline to use if several contain the point.")]
IdentityOption = Annotated[
    str,
    _option("Secret whose key `identity` holds the private key of an encrypted archive.", callback=optional_name),
]


def build_target(
    time: str | None, revision: int | None, timeline: str, identity_secret: str, *, latest: bool
) -> dict[str, Any]:
    """Returns `spec.bootstrap.restore.target`, in which a relative time has become absolute. Raises CommandError."""
    if [time is not None, revision is not None, latest].count(True) != 1:
        raise CommandError("give --from for a backup, or one of --time, --revision and --latest for an archive", USAGE)
    target: dict[str, Any] = {"latest": True} if latest else {"revision": revision}
    if time is not None:
        try:
            target = {"time": format_time(unix_ms(parse_time(time, datetime.now(UTC))))}
        except ValueError as error:
            raise CommandError(f"--time: {error}", USAGE) from None
        if target["time"] != time:
            print_note(f"to repeat this command for the same point, use --time {target['time']}")
    optional = {"timeline": timeline, "identitySecretName": identity_secret}
    return target | {field: value for field, value in optional.items() if value}


def locate_archive(name: str, clusters: tuple[ReadOnlyManifest, ...]) -> dict[str, Any]:
    """Returns the archive of the RaftCluster `name` as fields of `spec.bootstrap.restore`. Raises CommandError."""
    archive = clusters[0]["spec"].get("archive") if clusters else None
    if archive is None:
        why = f"{name} has no spec.archive" if clusters else f"there is no RaftCluster {name} in this namespace"
        text = f"{why}: give a RaftCluster or the location of an archive with --archive, or a backup with --from"
        raise CommandError(text, reason="not_found")
    account = archive.get("serviceAccountName")
    return {**archive["destination"], **({"serviceAccountName": account} if account else {})}


def resolve_point(
    lister: ListingPod, restore: Mapping[str, Any], original: ReadOnlyManifest | None
) -> tuple[dict[str, Any], VerifiedBackup]:
    """Replays the archive up to `restore["target"]`, with the Job settings of `original`. Raises CommandError.

    Returns the target with its timeline, so that a later timeline cannot change its meaning, and the evidence.
    """
    spec = Spec.model_validate(original["spec"] if original is not None else {})
    print_note("replaying the archive in a temporary Pod, to check that the point can be restored")
    rehearsal = lister.rehearse(restore, spec)
    point = rehearsal.point
    assert point is not None

    def check() -> None:
        if not _contains(lister.rehearse({**restore, "target": None}, spec).listing, point):
            text = "the point was removed from the archive while this command was running; nothing was deleted"
            raise CommandError(text, reason="not_restorable")

    note = _read_note(rehearsal.listing, point.timeline).model_copy(update={"access_rights": point.access_rights})
    description = (
        f"{format_location(Destination.model_validate(restore))}, the archive of "
        f"{rehearsal.listing.owner.partition('@')[0] or 'an unnamed cluster'}: revision {point.revision} at "
        f"{point.time}, with {plural(point.keys, 'key')}"
    )
    return {**restore["target"], "timeline": point.timeline}, VerifiedBackup(
        printable(description), note.cluster, None, check, note, point.revision, known_revision=point.highest_revision
    )


def require_archived(cluster: ReadOnlyManifest) -> None:
    """Raises CommandError if the deletion of an available cluster would lose data that no archive has.

    The command takes no backup instead, because that backup would be stored without the archive's encryption.
    """
    name, status = cluster["metadata"]["name"], cluster.get("status") or {}
    conditions = {condition["type"]: condition for condition in status.get("conditions", ())}
    archiving = conditions.get(ARCHIVING, {"status": "False", "reason": "no spec.archive"})
    available = conditions.get("Available")
    if available is not None and serves_reads(Condition.model_validate(available)) and archiving["status"] != "True":
        text = (
            f"{name} is available, but its current data is not being archived ({archiving['reason']}), so nothing was "
            f"deleted. Wait for the condition {ARCHIVING}, or restore under a different name. To discard the current "
            "data, set spec.hibernated to true and repeat this command"
        )
        raise CommandError(text, reason="in_the_way")


def _contains(listing: ArchiveListing, point: Extracted) -> bool:
    ranges = (span for one in listing.timelines if one.timeline == point.timeline for span in one.ranges)
    return any(
        span.start.revision <= point.revision <= span.end.revision and span.start.time <= point.time for span in ranges
    )


def _read_note(listing: ArchiveListing, timeline: str) -> ArchiveNote:
    with suppress(ValidationError):  # An archiver outside Kubernetes records no spec.
        return ArchiveNote.model_validate_json("".join(t.note for t in listing.timelines if t.timeline == timeline))
    return ArchiveNote(cluster="")
