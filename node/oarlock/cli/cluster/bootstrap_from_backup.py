"""Implements `oarlock cluster bootstrap --from`, which uploads a backup to an Idle member and bootstraps from it.

The command can be repeated with the same request ID, whether or not the previous attempt succeeded.
"""

from __future__ import annotations

import time
from typing import Any

import httpx

from oarlock.admin.client import AdminClient
from oarlock.cli.backup.backup_file import LARGE_BYTES, BackupFile
from oarlock.cli.backup.revision_options import revision_notes
from oarlock.cli.output import UNKNOWN, CommandError, print_note
from oarlock.client.diagnostics import call_error, check_port, connect_failed, no_response, problem_of
from oarlock.cluster.revision_jump import DEFAULT_JUMP, EXTRACTED_NEEDS_JUMP, RevisionJump, legacy_first_revision
from oarlock.errors import CallError
from oarlock.wire.admin_models import BootstrapResponse, RestoreModel, State, StatusResponse


def verifies_like_this_command(admin: AdminClient, url: str) -> bool:
    """Returns True if the member checks every record of a backup, and compares the restored state with the backup.

    Members do that from release 0.4.0 on, which also introduced the revision options.
    """
    status = admin.try_status(url)
    return status is not None and status.revision_options


def restore(
    admin: AdminClient,
    url: str,
    backup: BackupFile,
    body: dict[str, Any],
    *,
    prefix: str,
    keep_tokens: bool,
    keep_revision: bool,
    jump: RevisionJump,
) -> BootstrapResponse:
    """Uploads the backup and bootstraps the member. `body` is the bootstrap request, without the backup's fields.

    Raises CallError if that fails, or if the content of the new cluster differs from the backup.
    """
    report = backup.report
    if backup.has_verified_records:
        print_note(f"verified the backup: {report.content.keys} keys{f' with the prefix {prefix!r}' if prefix else ''}")
    if report.archived_revision is not None:
        if keep_revision:  # A member of release 0.3.0 does not check this.
            raise CommandError(EXTRACTED_NEEDS_JUMP, reason="bad_backup")
        if keep_tokens:
            print_note("warning: --keep-tokens also revives the tokens that were revoked after the restored point")
    if keep_tokens and backup.etcd is not None and not (backup.etcd.users or backup.etcd.roles):
        print_note("warning: --keep-tokens has no effect, because this snapshot contains no users or roles")
    sent = _supported_jump(admin, url, jump, report.head.revision)
    if backup.size > LARGE_BYTES:
        print_note(f"sending {backup.size} bytes to {url}, which verifies them")
    _send(admin, url, backup)
    model = RestoreModel(
        digest=backup.sha256,
        prefix=prefix,
        keep_tokens=keep_tokens,
        keep_revision=keep_revision,
        bump_revision=sent.bump or None,
        min_revision=sent.minimum or None,
    )
    parameters = model.model_dump(exclude_defaults=True)  # Earlier releases reject the fields that they do not know.
    description = f"restore (--request-id {body['request_id']})"
    try:
        response = admin.post(
            url, "/admin/bootstrap", {**body, "restore": parameters}, BootstrapResponse, what=description
        )
    except CallError as e:
        if e.problem.get("code") not in ("already_bootstrapped", "not_idle") or not _is_embedded(admin, url):
            raise
        text = (
            f"{e} An embedded member creates or joins a cluster when it starts. To restore a backup, start every member"
            " with an empty data directory and `Member(..., bootstrap=False)`"
        )
        raise CallError(text, reason=e.reason, problem=e.problem) from None
    restored = response.restored
    if restored is None or (backup.has_verified_records and (restored.keys, restored.content_hash) != report.content):
        text = (
            f"{response.node_id} bootstrapped a cluster whose content does not match the backup. Reset the member, and"
            " then repeat the restore"
        )
        raise CommandError(text, UNKNOWN, reason="content_differs")
    if jump.minimum and restored.revision <= jump.minimum:
        text = (
            f"{response.node_id} started the cluster at revision {restored.revision}, which does not exceed the minimum"
            f" revision {jump.minimum}. Upgrade the member, empty its data directory, and then repeat the restore"
        )
        raise CommandError(text, UNKNOWN, reason="member_outdated")
    keys = "1 key" if restored.keys == 1 else f"{restored.keys} keys"
    print_note(f"restored {keys} at revision {restored.revision}; the content hash matches the backup")
    for note in () if keep_revision else revision_notes(restored.revision):
        print_note(note)
    if backup.etcd is not None and not keep_revision:
        print_note(
            f"the revision jumped from {report.head.revision} to {restored.revision} and the history was discarded,"
            " because --keep-revision was not given; clients must list their keys again before they watch"
        )
    if keep_tokens and backup.etcd is not None and backup.etcd.users:
        print_note(f"imported etcd's users ({backup.etcd.users}) and roles ({backup.etcd.roles}), with their passwords")
    elif report.access.on and backup.etcd is not None:
        print_note(_missing_tokens_note(has_users=bool(backup.etcd.users)))
    elif report.access.on and not keep_tokens:
        print_note(
            "authentication is enabled, and the tokens in the backup are not valid: run `oarlock auth enable` to issue"
            " an administrator token"
        )
    return response


def _supported_jump(admin: AdminClient, url: str, jump: RevisionJump, revision: int) -> RevisionJump:
    """Returns the options to send for a backup at `revision`. Raises CallError if the member cannot honor `jump`.

    A member of release 0.3.0 or earlier accepts no options, but its fixed jump usually exceeds the minimum.
    """
    if jump == DEFAULT_JUMP or (status := admin.status(url)).revision_options:
        return jump
    if not jump.bump and legacy_first_revision(revision, time.time()) > jump.minimum:
        return DEFAULT_JUMP
    description = "a revision bump" if jump.bump else f"the minimum revision {jump.minimum}"
    text = f"{url} runs version {status.version}, which does not support {description}: upgrade that member first"
    raise CommandError(text, reason="member_outdated")


def _missing_tokens_note(*, has_users: bool) -> str:
    """Returns the advice for a restored etcd snapshot that has authentication enabled.

    The advice depends on where the snapshot came from. In etcd, authentication cannot be enabled without a user. A
    snapshot without users must therefore have been exported from an Oarlock cluster.
    """
    if has_users:
        return (
            "authentication is enabled, and the cluster has no tokens: when all members have joined, run `oarlock auth"
            " enable` to issue an administrator token. To keep etcd's users, roles and passwords instead, restore with"
            " --keep-tokens"
        )
    return (
        "authentication is enabled, because it was enabled in the Oarlock cluster that exported this data. The new"
        " cluster has no tokens. When all members have joined, run `oarlock auth enable` and create the tokens again,"
        " or run `oarlock auth disable`"
    )


def _send(admin: AdminClient, url: str, backup: BackupFile) -> None:
    """Uploads the backup if the member is Idle.

    If the member is not Idle, an earlier attempt may already have restored the backup. The response to the bootstrap
    request will show whether it did.
    """
    while (status := admin.status(url)).state is State.IDLE:
        try:
            with backup.path.open("rb") as file:
                remaining = max(1.0, admin.deadline - time.monotonic())
                response = admin.client.put(f"{url}/admin/backups/{backup.sha256}", content=file, timeout=remaining)
        except (httpx.ConnectError, httpx.ConnectTimeout) as e:
            raise connect_failed(url, e, write=True) from None
        except httpx.HTTPError as e:
            raise no_response(url, e) from None
        if problem_of(response)["code"] == "no_such_route":
            raise _too_old_error(url, status)
        check_port(url, response, admin=True)
        if response.status_code == 200:
            return
        if not problem_of(response).get("retryable") or not admin.pause():
            raise call_error(response, write=True, url=url)


def _is_embedded(admin: AdminClient, url: str) -> bool:
    """Returns True if the member is embedded in a user's application. Such a member has no separate client port."""
    status = admin.try_status(url)
    return status is not None and status.client_url == status.peer_url


def _too_old_error(url: str, status: StatusResponse) -> CommandError:
    text = f"{url} runs version {status.version}, which cannot restore a backup: upgrade that member first"
    return CommandError(text, reason="member_outdated")
