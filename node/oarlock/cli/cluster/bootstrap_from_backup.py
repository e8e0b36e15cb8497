"""Implements `oarlock cluster bootstrap --from`, which uploads a backup to an Idle member and bootstraps from it.

The command can be repeated with the same request ID, whether or not the previous attempt succeeded.
"""

import time
from collections.abc import Iterator
from typing import Any, NamedTuple

import httpx

from oarlock.admin_client.client import AdminClient
from oarlock.cli.backup.backup_file import LARGE_BYTES, BackupFile
from oarlock.cli.backup.revision_options import revision_notes
from oarlock.cli.cluster.protection import CREDENTIALS_ADVICE
from oarlock.cli.output import UNKNOWN, CommandError, print_note
from oarlock.cli.safe_text import plural
from oarlock.client.diagnostics import call_error, check_port, connect_failed, no_response, problem_of
from oarlock.cluster.revision_jump import EXTRACTED_NEEDS_JUMP, RevisionJump
from oarlock.errors import CallError
from oarlock.wire.admin_models import BootstrapResponse, RestoreModel, State

NOT_EMPTY_CODES = ("already_bootstrapped", "not_idle")
EMBEDDED_ADVICE = (
    "An embedded member creates or joins a cluster when it starts. To restore a backup, start every member with an"
    " empty data directory and `Member(..., bootstrap=False)`"
)


class RestoreOptions(NamedTuple):
    prefix: str
    keep_tokens: bool
    keep_revision: bool
    jump: RevisionJump


def upload(admin: AdminClient, url: str, backup: BackupFile, options: RestoreOptions) -> dict[str, Any]:
    """Uploads the backup, and returns the field `restore` of the bootstrap request. Raises CallError."""
    report, prefix = backup.report, options.prefix
    if backup.has_verified_records:
        selection = f" with the prefix {prefix!r}" if prefix else ""
        print_note(f"verified the backup: {plural(report.content.keys, 'key')}{selection}")
    if report.archived_revision is not None:
        if options.keep_revision:  # The member would reject this only after the upload.
            raise CommandError(EXTRACTED_NEEDS_JUMP, reason="bad_backup")
        if options.keep_tokens:
            print_note("warning: --keep-tokens also revives the tokens that were revoked after the restored point")
    if options.keep_tokens and backup.etcd is not None and not (backup.etcd.users or backup.etcd.roles):
        print_note("warning: --keep-tokens has no effect, because this snapshot contains no users or roles")
    if backup.size > LARGE_BYTES:
        print_note(f"sending {backup.size} bytes to {url}, which verifies them")
    _send(admin, url, backup)
    model = RestoreModel(
        digest=backup.sha256,
        prefix=prefix,
        keep_tokens=options.keep_tokens,
        keep_revision=options.keep_revision,
        bump_revision=options.jump.bump or None,
        min_revision=options.jump.minimum or None,
    )
    return model.model_dump(exclude_defaults=True)


def request(admin: AdminClient, url: str, body: dict[str, Any], restore: dict[str, Any]) -> BootstrapResponse:
    """Bootstraps the member from its upload. `body` is the rest of the request. Raises CallError."""
    description = f"restore (--request-id {body['request_id']})"
    try:
        return admin.post(url, "/admin/bootstrap", {**body, "restore": restore}, BootstrapResponse, what=description)
    except CallError as e:
        status = admin.try_status(url) if e.problem.get("code") in NOT_EMPTY_CODES else None
        if status is None or not status.is_embedded:
            raise
        raise CallError(f"{e} {EMBEDDED_ADVICE}", reason=e.reason, problem=e.problem) from None


def check_result(response: BootstrapResponse, backup: BackupFile, options: RestoreOptions) -> None:
    """Reports the restored data. Raises CommandError if it differs from the backup."""
    restored, report = response.restored, backup.report
    if restored is None or (backup.has_verified_records and (restored.keys, restored.content_hash) != report.content):
        text = (
            f"{response.node_id} bootstrapped a cluster whose content does not match the backup. Reset the member, and"
            " then repeat the restore"
        )
        raise CommandError(text, UNKNOWN, reason="content_differs")
    print_note(
        f"restored {_count(restored.keys, 'key')} at revision {restored.revision}; the content hash matches the backup"
    )
    if options.keep_revision:
        return
    for note in revision_notes(restored.revision, knows_later_revisions=report.archived_revision is not None):
        print_note(note)
    if backup.etcd is not None:
        print_note(
            f"the revision jumped from {report.head.revision} to {restored.revision} and the history was discarded,"
            " because --keep-revision was not given; clients must list their keys again before they watch"
        )


def advise(backup: BackupFile, options: RestoreOptions, *, enables_auth: bool) -> Iterator[str]:
    """Says what has happened to the credentials, and what the user must do about them."""
    access, etcd = backup.report.access, backup.etcd
    if enables_auth and not access.on:
        yield f"the restore has enabled authentication, so {CREDENTIALS_ADVICE}"
    if etcd is not None:
        if options.keep_tokens and etcd.users:
            yield f"imported etcd's users ({etcd.users}) and roles ({etcd.roles}), with their passwords"
        elif access.on:
            yield _missing_tokens_note(has_users=bool(etcd.users))
        return
    if options.keep_tokens:
        return
    if access.on:
        yield f"authentication is enabled, and the tokens in the backup are not valid, but {CREDENTIALS_ADVICE}"
    users = sum(token.is_user for token in access.tokens.values())
    if users or access.roles:
        yield (
            f"the restore has dropped {_count(users, 'user')} and {_count(len(access.roles), 'role')}: create them"
            " again, or restore into empty members again with --keep-tokens"
        )


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


def _missing_tokens_note(*, has_users: bool) -> str:
    """Returns the advice for a restored etcd snapshot that has authentication enabled.

    The advice depends on where the snapshot came from. In etcd, authentication cannot be enabled without a user. A
    snapshot without users must therefore have been exported from an Oarlock cluster.
    """
    if has_users:
        return (
            "authentication is enabled, and the cluster has no tokens: when all members have joined, run `oarlock"
            " cluster credentials DIRECTORY --admin`. To keep etcd's users, roles and passwords instead, restore with"
            " --keep-tokens"
        )
    return (
        "authentication is enabled, because it was enabled in the Oarlock cluster that exported this data. The new"
        " cluster has no tokens. When all members have joined, create them again with `oarlock cluster credentials`,"
        " or run `oarlock auth disable`"
    )


def _send(admin: AdminClient, url: str, backup: BackupFile) -> None:
    """Uploads the backup if the member is Idle.

    If the member is not Idle, an earlier or concurrent attempt may already have restored the backup. The response to
    the bootstrap request will show whether it did.
    """
    while admin.status(url).state is State.IDLE:
        try:
            with backup.path.open("rb") as file:
                remaining = max(1.0, admin.deadline - time.monotonic())
                response = admin.client.put(f"{url}/admin/backups/{backup.sha256}", content=file, timeout=remaining)
        except (httpx.ConnectError, httpx.ConnectTimeout) as e:
            raise connect_failed(url, e, write=True) from None
        except httpx.HTTPError as e:
            raise no_response(url, e) from None
        check_port(url, response, admin=True)
        if response.status_code == 200 or problem_of(response)["code"] == "not_idle":
            return
        if not problem_of(response).get("retryable") or not admin.pause():
            raise call_error(response, write=True, url=url)
