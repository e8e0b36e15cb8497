"""Starts the members of `oarlock dev`, and forms a cluster from them through the admin API."""

import secrets
import time
from functools import partial

from oarlock.admin_client.client import AdminClient, http_client
from oarlock.admin_client.first_member import check_no_known_cluster
from oarlock.admin_client.membership_edits import add_learners, member_of, update_urls
from oarlock.cli.dev.members import POLL_SECONDS, START_SECONDS, MemberProcess, Members
from oarlock.cli.output import CommandError, print_note
from oarlock.cli.process.token_reload import read_token
from oarlock.errors import CallError
from oarlock.wire.admin_models import BootstrapResponse, State, StatusResponse


def form_cluster(members: Members) -> None:
    """Starts all members and forms a cluster from them. Raises CallError.

    If a member exits in the meantime, it is restarted and the steps are repeated. Each step is idempotent.
    """
    for process in members.processes:
        members.start(process)
    urls = [p.peer_url for p in members.processes]
    with http_client(read_token(members.token_file), timeout_seconds=10.0) as client:
        while True:
            exits = members.exits
            admin = AdminClient(urls, client, START_SECONDS, on_pause=partial(_check, members), on_waiting=print_note)
            statuses = [_wait_for(members, admin, process) for process in members.processes]
            _check(members)
            try:
                _join(admin, urls[0], statuses)
                return
            except CallError:
                time.sleep(POLL_SECONDS)  # An exiting member closes its ports shortly before its process ends.
                _check(members)
                if members.exits == exits:
                    raise


def _check(members: Members) -> None:
    """Restarts members that have exited. Raises CommandError if a member's data is incompatible with its code."""
    for process in members.processes:
        members.keep_running(process)
        status = members.status(process)
        if status is not None and status.state is State.OUTDATED:
            raise CommandError(
                f"{process.name} cannot use the data in {members.home}: {status.reason}. The data is intact. To start"
                " with an empty state instead, use a different --dir or delete that directory"
            )


def _join(admin: AdminClient, first_url: str, statuses: list[StatusResponse]) -> None:
    """Adds the Idle members to the cluster. If all members are Idle, the first one bootstraps the cluster."""
    newcomers = [s for s in statuses if s.state is State.IDLE]
    if len(newcomers) == len(statuses):
        check_no_known_cluster({status.peer_url: status for status in statuses})
        body = {"request_id": secrets.token_hex(8), "cluster_id": "dev", "min_voters": len(statuses)}
        body["force_empty"] = True  # Only these members have the token, so there is no contact to wait for.
        body["authentication"] = False
        admin.post(first_url, "/admin/bootstrap", body, BootstrapResponse, what="the bootstrap")
        newcomers = newcomers[1:]
    elif newcomers:  # A newcomer may listen on the port that another member had in the previous run.
        _update_urls(admin, [s for s in statuses if s.state is not State.IDLE])
    if newcomers:
        admin.change(add_learners([member_of(s, promote=True) for s in newcomers]))
    node_ids = {s.node_id for s in statuses}
    admin.wait_until(
        lambda configuration: node_ids <= {m.id for m in configuration.voters}, "the promotion of all members"
    )
    _update_urls(admin, statuses)


def _update_urls(admin: AdminClient, statuses: list[StatusResponse]) -> None:
    """Stores the members' URLs, which may have changed since the previous run."""
    for status in statuses:
        admin.change(update_urls(member_of(status, promote=True)))


def _wait_for(members: Members, admin: AdminClient, process: MemberProcess) -> StatusResponse:
    """Waits until the member has replayed its log, and returns its status.

    If the member exits by itself before it has ever responded, raises CommandError instead of restarting it.
    """
    while time.monotonic() < admin.deadline:
        code = process.child.poll() if process.child is not None else None
        if code is not None and code >= 0 and not process.has_responded:
            cause = process.last_log_line()
            remedy = "; use --port to choose different ports" if "Address already in use" in cause else ""
            raise CommandError(f"{process.name} exited during startup: {cause}{remedy}")
        members.keep_running(process)
        status = admin.try_status(process.peer_url)
        if status is not None and status.state is not State.REPLAYING:
            if status.name != process.name:
                raise CommandError(f"port {process.client_port + 1} is in use by another member ({status.node_id})")
            process.has_responded = True
            return status
        time.sleep(0.1)
    raise CommandError(f"{process.name} did not start in time: {process.last_log_line()}")
