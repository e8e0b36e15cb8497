"""`oarlock cluster bootstrap --from`: a backup goes to an Idle member, which begins a cluster with it.

Rule of this module: the same call may be repeated with the same request id, whatever became of the one before.
"""

from __future__ import annotations

import time
from typing import Any

import httpx

from oarlock.admin.client import AdminClient
from oarlock.cli.backup_file import BackupFile
from oarlock.cli.output import UNKNOWN, CommandError, print_note
from oarlock.client.diagnostics import call_error, check_port, connect_failed, no_response, problem_of
from oarlock.wire.admin_models import BootstrapResponse, RestoreModel, State, StatusResponse


def restore(
    admin: AdminClient, url: str, backup: BackupFile, body: dict[str, Any], *, prefix: str, keep_tokens: bool
) -> BootstrapResponse:
    """`body`: of a bootstrap without a backup. Raises CommandError, also where the new cluster holds something else."""
    found = backup.found
    print_note(f"the backup is whole: {found.survey.keys} keys{f' that begin with {prefix!r}' if prefix else ''}")
    _send(admin, url, backup)
    wanted = RestoreModel(digest=backup.sha256, prefix=prefix, keep_tokens=keep_tokens).model_dump()
    what = f"restoring (--request-id {body['request_id']})"
    answer = admin.post(url, "/admin/bootstrap", {**body, "restore": wanted}, BootstrapResponse, what=what)
    restored = answer.restored
    if restored is None or (restored.keys, restored.content_hash) != found.survey:
        text = f"{answer.node_id} has begun a cluster, but not with what the backup holds: reset it, and try again"
        raise CommandError(text, UNKNOWN, reason="content_differs")
    print_note(
        f"{restored.keys} keys are restored, with the backup's content hash; the revision is {restored.revision}"
    )
    if found.access.on and not keep_tokens:
        print_note("access rights are on, and the old tokens void: `oarlock auth enable` issues an administrator's")
    return answer


def _send(admin: AdminClient, url: str, backup: BackupFile) -> None:
    """A member that is not Idle may have begun with it already: its answer to the bootstrap says so."""
    while (status := admin.status(url)).state is State.IDLE:
        try:
            with backup.path.open("rb") as file:
                left = max(1.0, admin.deadline - time.monotonic())
                response = admin.client.put(f"{url}/admin/backups/{backup.sha256}", content=file, timeout=left)
        except (httpx.ConnectError, httpx.ConnectTimeout) as e:
            raise connect_failed(url, e, write=True) from None
        except httpx.HTTPError as e:
            raise no_response(url, e) from None
        if problem_of(response)["code"] == "no_such_route":
            raise _too_old(url, status)
        check_port(url, response, admin=True)
        if response.status_code == 200:
            return
        if not problem_of(response).get("retryable") or not admin.pause():
            raise call_error(response, write=True, at=url)


def _too_old(url: str, status: StatusResponse) -> CommandError:
    text = f"{url} runs version {status.version}, which cannot restore a backup: update that member first"
    return CommandError(text, reason="member_outdated")
