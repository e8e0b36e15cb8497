"""Implements `oarlock cluster bootstrap --archive`, which bootstraps the first member from a point of an archive.

A plan in TMPDIR lets the same command resume. It holds the resolved point, because "10m ago" and the latest point move.
It belongs to the first member's node ID, so it is never used for a later restore into other or emptied members.
"""

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec

from oarlock.admin_client.client import AdminClient
from oarlock.archive.names import OWNER
from oarlock.archive.reading.targets import LATEST, Target, find_segment, only_timeline
from oarlock.archive.scratch import scratch_directory
from oarlock.cli.backup.archive_access import reading
from oarlock.cli.backup.backup_file import open_backup
from oarlock.cli.cluster import bootstrap_from_backup
from oarlock.cli.cluster.bootstrap_from_backup import RestoreOptions
from oarlock.cli.cluster.formation import Created, FirstMember, not_empty
from oarlock.cli.cluster.protection import adapt_request
from oarlock.cli.output import CommandError, print_note
from oarlock.cli.private_directory import private_directory
from oarlock.errors import CallError
from oarlock.wire.admin_models import BootstrapResponse


@dataclass(frozen=True, slots=True)
class ArchivePoint:
    url: str
    spelling: str  # of the point, as the user gave it
    target: Target
    timeline: str | None
    identity: Path | None


class _Plan(msgspec.Struct):
    target: Target
    timeline: str | None
    restore: dict[str, Any] | None = None  # the parameters of the last bootstrap request that may have been sent
    advice: list[str] = []
    has_auth: bool = False  # whether authentication was enabled at the point


def restore_point(
    admin: AdminClient, point: ArchivePoint, options: RestoreOptions, first: FirstMember, body: dict[str, Any]
) -> Created:
    """Sends the bootstrap request `body` with the data of the point. Raises CallError."""
    key = ascii((first.status.node_id, point.url, point.spelling, point.timeline, body, options))
    path = private_directory("restore") / f"{hashlib.sha256(key.encode()).hexdigest()[:32]}.json"
    plan = _load(path)
    if first.status.cluster_id is not None and (plan is None or plan.restore is None):
        raise not_empty(first.url, first.status)
    if plan is None:
        plan = _Plan(point.target, point.timeline)
    else:
        print_note(f"resuming the restore of {plan.target}, which an earlier run has chosen and saved in {path}")
    response = _repeat_request(admin, first.url, body, plan) or _bootstrap(
        admin, first.url, point, body, options, plan, path
    )
    return response, plan.advice


def _repeat_request(admin: AdminClient, url: str, body: dict[str, Any], plan: _Plan) -> BootstrapResponse | None:
    """Returns None if the member needs the data again. A member that another request bootstrapped rejects this one."""
    if plan.restore is None:
        return None
    request = adapt_request(admin, url, body, backup_has_auth=plan.has_auth)
    try:
        return bootstrap_from_backup.request(admin, url, request, plan.restore)
    except CallError as error:
        if error.problem.get("code") == "no_such_backup":
            return None
        raise


def _bootstrap(
    admin: AdminClient,
    url: str,
    point: ArchivePoint,
    body: dict[str, Any],
    options: RestoreOptions,
    plan: _Plan,
    path: Path,
) -> BootstrapResponse:
    from oarlock.archive.reading.extract import extract

    with scratch_directory() as directory:
        file = directory / "backup"
        with _discarding_latest(point, plan, path), reading(point.url, point.identity) as reader:
            segment = find_segment(only_timeline(reader.catalog, plan.timeline), plan.target)
            plan.timeline = segment.timeline
            if plan.target == LATEST:
                plan.target = Target(last=segment.last)
            _save(path, plan)
            print_note(f"replaying the timeline {segment.timeline}")
            extracted, owner = extract(reader, plan.target, plan.timeline, file), reader.text(OWNER)
        print_note(f"restoring revision {extracted.revision}: the state at {extracted.time}")
        with open_backup(str(file), options.prefix, receiver_verifies=True) as backup:
            plan.has_auth = backup.report.access.on
            request = adapt_request(admin, url, body, backup_has_auth=plan.has_auth)
            plan.restore = bootstrap_from_backup.upload(admin, url, backup, options)
            advice = bootstrap_from_backup.advise(backup, options, enables_auth=body["authentication"])
            plan.advice = [*advice, _advise_on_archiver(owner)]
            _save(path, plan)
            response = bootstrap_from_backup.request(admin, url, request, plan.restore)
            bootstrap_from_backup.check_result(response, backup, options)
    return response


@contextmanager
def _discarding_latest(point: ArchivePoint, plan: _Plan, path: Path) -> Iterator[None]:
    """After a failure, as opposed to an interruption, --latest must find what has been archived in the meantime."""
    try:
        yield
    except CommandError:
        if point.target == LATEST and plan.restore is None:
            path.unlink(missing_ok=True)
        raise


def _advise_on_archiver(owner: str) -> str:
    advice = "new writes are archived only when an archiver has the peer URLs and the token of these members"
    if not owner:
        return advice
    return (
        f"{advice}. The archive belongs to {owner!r}, so give the archiver that --owner. If the new installation has"
        " another name, run `oarlock archive take-over`"
    )


def _load(path: Path) -> _Plan | None:
    try:
        return msgspec.json.decode(path.read_bytes(), type=_Plan)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        raise CommandError(f"the plan {path} cannot be read: {error}. Delete it", reason="file_error") from None


def _save(path: Path, plan: _Plan) -> None:
    try:
        path.with_suffix(".new").write_bytes(msgspec.json.encode(plan))
        path.with_suffix(".new").replace(path)
    except OSError as error:
        raise CommandError(f"the plan {path} cannot be saved: {error.strerror}", reason="file_error") from None
