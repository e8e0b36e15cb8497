"""Implements `oarlock member`, which shows and changes the membership.

Each change is a compare-and-set, so it cannot overwrite a concurrent change to the configuration.
"""

import json
import re
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated

import typer

from oarlock.admin_client.catching_up import (
    check_still_caught_up,
    wait_for_catch_up,
    wait_for_remaining_voters,
)
from oarlock.admin_client.client import AdminClient, after_change
from oarlock.admin_client.draining import drained
from oarlock.admin_client.membership_edits import (
    add_learners,
    check_address,
    check_id,
    member_of,
    promote_learner,
    remove_member,
    swap_member,
    update_urls,
)
from oarlock.cli.command_base import OutputCommand
from oarlock.cli.connections import connect_admin, single_endpoint
from oarlock.cli.options import DEFAULT_PEERS, OutputOption, PeerOption, TimeoutOption, TokenFileOption
from oarlock.cli.output import USAGE, CommandError, Output, print_change, print_note, print_result
from oarlock.cli.redaction import without_credentials
from oarlock.cli.safe_text import json_text, table
from oarlock.errors import CallError
from oarlock.wire.admin_models import (
    NODE_ID,
    ClearAlarmResponse,
    ConfigurationModel,
    DefragmentResponse,
    MemberModel,
    ResetResponse,
    State,
    StatusResponse,
    TransferResponse,
)
from oarlock.wire.machine_summary import describe_machine, summarize_machine

app = typer.Typer(help="Show and change the members of a cluster.", no_args_is_help=True)

IdArgument = Annotated[
    str, typer.Argument(help="Node ID of the member, as shown by `oarlock member list`.", show_default=False)
]
UrlArgument = Annotated[
    str, typer.Argument(help="Peer URL of the new member, which must be running and Idle.", show_default=False)
]


@app.command("list", cls=OutputCommand)
def list_members(
    token_file: TokenFileOption,
    peer: PeerOption = DEFAULT_PEERS,
    timeout: TimeoutOption = 10.0,
    output: OutputOption = Output.TEXT,
) -> None:
    """List the members in the leader's configuration.

    Examples:

      oarlock member list --token-file token

      oarlock member list -p http://10.0.0.1:2380,http://10.0.0.2:2380 --json
    """
    _, status = connect_admin(peer, token_file, timeout).leader()
    configuration = status.configuration
    assert configuration is not None, "a leader has a configuration"
    if output is Output.JSON:
        print_result(json_text(configuration.model_dump_json(indent=2).encode()))
        return
    rows = [("ID", "KIND", "LEADER", "PEER URL", "CLIENT URL")]
    for kind, group in _groups(configuration):
        rows += [(m.id, kind, "yes" if m.id == status.leader else "", m.peer_url, m.client_url) for m in group]
    print_result(table(rows))


def _groups(configuration: ConfigurationModel) -> list[tuple[str, list[MemberModel]]]:
    leaving = configuration.leaving_voters
    return [("voter", [*configuration.voters]), ("leaving", [*leaving]), ("learner", [*configuration.learners])]


@app.command("status", cls=OutputCommand)
def status(
    token_file: TokenFileOption,
    peer: PeerOption = DEFAULT_PEERS,
    timeout: TimeoutOption = 10.0,
    output: OutputOption = Output.TEXT,
) -> None:
    """Show the state, role, term and log position of every member. This works without a leader.

    For a custom state machine, the column CLASS shows the version of each member's class. A note shows the active
    version, a held or failed activation, and the number of failed timers.

    Example:

      oarlock member status --token-file token
    """
    replies = _collect_statuses(connect_admin(peer, token_file, timeout, one_cluster=False))
    if all(isinstance(reply, CallError) for reply in replies.values()):
        raise next(reply for reply in replies.values() if isinstance(reply, CallError))
    if output is Output.JSON:
        statuses = {
            without_credentials(url): reply.model_dump(mode="json") if isinstance(reply, StatusResponse) else None
            for url, reply in replies.items()
        }
        print_result(json.dumps(statuses, separators=(",", ":")))
        return
    header = ("PEER URL", "ID", "STATE", "ROLE", "TERM", "COMMIT", "APPLIED", "REVISION", "VERSION")
    rows: list[Sequence[object]] = [
        header,
        *((without_credentials(url), *_status_cells(reply)) for url, reply in replies.items()),
    ]
    classes = [reply.member_class_version if isinstance(reply, StatusResponse) else 0 for reply in replies.values()]
    if any(classes):
        rows = [(*row, cell or "") for row, cell in zip(rows, ["CLASS", *classes], strict=True)]
    print_result(table(rows))
    responses = [reply for reply in replies.values() if isinstance(reply, StatusResponse)]
    if (machine := summarize_machine(responses)) is not None:
        print_note(describe_machine(machine))
    for url, reply in replies.items():
        if isinstance(reply, CallError):
            print_note(str(reply))
        else:
            for remark in _remarks(reply):
                print_note(f"{url}: {remark}")
    for warning in _disagreements(responses):
        print_note(f"warning: {warning}")


def _disagreements(statuses: Sequence[StatusResponse]) -> list[str]:
    members = [
        member_status
        for member_status in statuses
        if member_status.cluster_id is not None and member_status.copied_from is None
    ]
    warnings = []
    if len(clusters := sorted({str(member_status.cluster_id) for member_status in members})) > 1:
        warnings.append(f"these members belong to different clusters: {', '.join(clusters)}")
    elif scope := next((member_status.scope for member_status in members if member_status.scope), None):
        warnings += [
            _missing_scope(member_status.node_id, scope) for member_status in members if not member_status.scope
        ]
    repeated = [
        node_id for node_id, count in Counter(member_status.node_id for member_status in members).items() if count > 1
    ]
    return warnings + [
        f"two processes run as {node_id}: stop the process that runs on a copied data directory" for node_id in repeated
    ]


def _missing_scope(node_id: str, scope: str) -> str:
    return (
        f"{node_id} has no scope, so a process that runs on a copy of its data could impersonate it."
        f" Restart it with --scope {scope}"
    )


def _remarks(status: StatusResponse) -> list[str]:
    remarks = [status.reason] if status.reason else []
    if status.storage.failure and status.storage.failure not in status.reason:
        remarks.append(status.storage.failure)
    if status.storage.repair_alarm:
        remarks.append(
            f"a repair may have undone acknowledged writes: {status.storage.repair_alarm}. Check the data of your"
            " applications, and then run `oarlock member clear-alarm`"
        )
    if status.class_version_failure:
        remarks.append(status.class_version_failure)
    if status.copied_from is not None and status.state is not State.COPIED:
        remarks.append(f"its data directory is a copy from {status.copied_from}")
    if status.duplicates:
        remarks.append(
            f"it recently rejected a duplicate of {', '.join(status.duplicates)}, that is, a second process with the"
            " same node ID. Find out which of the two processes runs on copied data, and stop that process. The log"
            " event member_duplicated shows the URL that the second process advertises"
        )
    return remarks


def _status_cells(reply: StatusResponse | CallError) -> tuple[object, ...]:
    if isinstance(reply, CallError):
        return ("", "no answer", *[""] * 6)
    numbers = (reply.term, reply.commit_index, reply.applied_index, reply.revision)
    return (reply.node_id, reply.state, reply.role, *numbers, reply.version)


def _collect_statuses(admin: AdminClient) -> dict[str, StatusResponse | CallError]:
    """Returns the status of each member, or the error from querying it.

    The function starts with the members that the user named, and then queries all members in their configurations. The
    members are queried concurrently, so that the timeouts of unresponsive members do not add up.
    """

    def fetch_status(url: str) -> StatusResponse | CallError:
        try:
            return admin.status(url)
        except CallError as e:
            return e

    replies: dict[str, StatusResponse | CallError] = {}
    urls = list(admin.urls)
    while new := [url for url in dict.fromkeys(urls) if url not in replies]:
        with ThreadPoolExecutor(len(new)) as threads:
            replies |= zip(new, threads.map(fetch_status, new), strict=True)
        urls = [
            url
            for member_status in replies.values()
            if isinstance(member_status, StatusResponse)
            for _, url in member_status.peer_urls()
        ]
    # If a member was queried at two addresses, it is shown once. A second process with the same node ID and URL is
    # still shown separately. The cluster has rejected that process, so its state differs.
    seen: set[tuple[str, str, State]] = set()
    for url, reply in reversed(list(replies.items())):
        if isinstance(reply, StatusResponse):
            if (process := (reply.node_id, reply.peer_url, reply.state)) in seen:
                del replies[url]
            seen.add(process)
    return replies


@app.command("add", cls=OutputCommand)
def add(
    url: UrlArgument,
    token_file: TokenFileOption,
    peer: PeerOption = DEFAULT_PEERS,
    learner: Annotated[
        bool, typer.Option("--learner", help="Keep the member as a learner (non-voting) instead of promoting it.")
    ] = False,
    timeout: TimeoutOption = 120.0,
    output: OutputOption = Output.TEXT,
) -> None:
    """Add a member to the cluster and print its node ID.

    The member joins as a learner, and is promoted to voter once it has caught up.

    Examples:

      oarlock member add http://10.0.0.4:2380 --token-file token

      oarlock member add http://10.0.0.4:2380 --learner --token-file token
    """
    node_id = add_member(connect_admin(peer, token_file, timeout), url, as_learner=learner)
    print_change(node_id, {"node_id": node_id}, output)


def add_member(admin: AdminClient, url: str, *, as_learner: bool, advice: str = "") -> str:
    """Returns the member's node ID. It can be repeated. `advice` says how to continue after a failure."""
    member = member_of(_check_new_member(admin, url), promote=not as_learner)
    if admin.change(add_learners([member])):
        print_note(f"added {member.id} as a learner")
    if not as_learner:
        advice = advice or f"run `oarlock member promote {member.id}` to continue"
        with after_change(f"{member.id} became a learner: {advice}"):
            _promote(admin, member.id, single_endpoint(url))
        print_note(f"{member.id} is a voter")
    return member.id


def _promote(admin: AdminClient, node_id: str, url: str | None) -> None:
    """Marks a learner for promotion, and waits until it is a voter that can serve. Raises CallError.

    If this command cannot reach the learner, the leader alone decides.
    """
    promotion = promote_learner(node_id)
    if url is None or admin.try_status(url) is None:
        print_note(f"warning: {node_id} does not respond to this command, so only the leader checks its progress")
    elif admin.change(promotion):
        with after_change(f"{node_id} was marked for promotion, and becomes a voter when it has caught up"):
            wait_for_catch_up(admin, node_id, url)
    else:
        wait_for_catch_up(admin, node_id, url)
    admin.change(promotion)
    admin.wait_until(lambda current: any(m.id == node_id for m in current.voters), f"the promotion of {node_id}")


def _check_new_member(admin: AdminClient, url: str) -> StatusResponse:
    """Returns the status of the member at `url`, which is about to be added. Raises CommandError if it cannot join.

    The member is normally Idle. It may also be in this cluster already, because an earlier run of the command added it.
    """
    status = admin.status(single_endpoint(url))
    if status.state in (State.REMOVED, State.STALE, State.CORRUPT):
        raise CommandError(
            f"{status.node_id} is {status.state}: reset it first with `oarlock member reset`. {status.reason}"
        )
    if status.state is State.FROZEN:
        raise CommandError(f"{status.node_id} is Frozen: {status.reason}")
    if status.state is State.OUTDATED:
        raise CommandError(f"{status.node_id} is Outdated, but its data is intact. {status.reason}")
    _, leading = admin.leader()
    if status.cluster_id not in (None, leading.cluster_id):
        raise CommandError(f"{status.node_id} belongs to a different cluster, {status.cluster_id}")
    if leading.client_authorities and not (leading.access_rights or status.client_authorities):
        raise CommandError(
            f"only client certificates protect this cluster, but {status.node_id} has no client CA, so it would serve"
            " the data to anyone: restart it with the other members' --tls-client-ca"
        )
    if leading.scope and not status.scope:
        print_note(f"warning: {_missing_scope(status.node_id, leading.scope)}")
    for problem in status.certificate.problems if status.certificate is not None else ():
        print_note(f"warning: {status.node_id} may be unable to join: {problem}")
    return status


@app.command("promote", cls=OutputCommand)
def promote(
    node_id: IdArgument,
    token_file: TokenFileOption,
    peer: PeerOption = DEFAULT_PEERS,
    timeout: TimeoutOption = 120.0,
    output: OutputOption = Output.TEXT,
) -> None:
    """Promote a learner to voter once it has caught up.

    Example:

      oarlock member promote m4-0123456789abcdef --token-file token
    """
    admin = connect_admin(peer, token_file, timeout)
    promote_learner(node_id)(admin.configuration())  # An impossible promotion must fail without waiting.
    _promote(admin, node_id, dict(admin.leader()[1].peer_urls()).get(node_id))
    print_note(f"{node_id} is a voter")
    print_change("", {"node_id": node_id}, output)


@app.command("remove", cls=OutputCommand)
def remove(
    node_id: IdArgument,
    token_file: TokenFileOption,
    peer: PeerOption = DEFAULT_PEERS,
    timeout: TimeoutOption = 60.0,
    output: OutputOption = Output.TEXT,
) -> None:
    """Remove a member from the cluster.

    If the member is running, it first transfers leadership and sends its clients to the other members. A working voter
    is removed only when a majority of the other voters can serve. The removed member can never rejoin with the same
    node ID. Stop the member's process afterward.

    Example:

      oarlock member remove m4-0123456789abcdef --token-file token
    """
    admin, removal = connect_admin(peer, token_file, timeout), remove_member(node_id)
    removal(admin.configuration())  # An impossible removal must fail before it disturbs any client.
    if unchecked := wait_for_remaining_voters(admin, node_id):
        print_note(f"warning: cannot check the state of {', '.join(unchecked)}, which did not respond to this command")
    with drained(admin, node_id):
        changed = admin.change(removal)
    print_note(f"removed {node_id}" if changed else f"{node_id} was already removed")
    print_change("", {"node_id": node_id}, output)


@app.command("replace", cls=OutputCommand)
def replace(
    node_id: IdArgument,
    url: UrlArgument,
    token_file: TokenFileOption,
    peer: PeerOption = DEFAULT_PEERS,
    timeout: TimeoutOption = 300.0,
    output: OutputOption = Output.TEXT,
) -> None:
    """Replace a member with a new one, for example after a disk failure.

    The new member first catches up as a learner, until it has applied an intact state. A single membership change then
    swaps the two members, so the number of voters stays the same throughout.

    Example:

      oarlock member replace m2-0123456789abcdef http://10.0.0.4:2380 --token-file token
    """
    admin = connect_admin(peer, token_file, timeout)
    new = member_of(_check_new_member(admin, url), promote=False)
    current = admin.configuration()
    check_id(current, node_id)
    if {node_id, new.id} <= {m.id for m in current.voters}:  # The swap would only remove a voter.
        raise CommandError(f"{new.id} at {url} is already a voter: give the peer URL of a new, Idle member")
    check_address(current, node_id, new)
    admin.change(add_learners([new]))
    print_note(f"added {new.id} as a learner; waiting for it to catch up")
    with after_change(f"{new.id} became a learner: run the same command again to continue"):
        target_index = wait_for_catch_up(admin, new.id, single_endpoint(url))
        with drained(admin, node_id):
            check_still_caught_up(admin, new.id, single_endpoint(url), target_index)
            admin.change(swap_member(node_id, new), wait_on=("not_caught_up",))
    print_note(f"{new.id} is a voter and has replaced {node_id}")
    print_change(new.id, {"node_id": new.id}, output)


@app.command("move", cls=OutputCommand)
def move(
    url: Annotated[str, typer.Argument(help="New peer URL of the member.", show_default=False)],
    token_file: TokenFileOption,
    peer: PeerOption = DEFAULT_PEERS,
    timeout: TimeoutOption = 30.0,
    output: OutputOption = Output.TEXT,
) -> None:
    """Update the configuration with the new URLs of a member that has moved.

    Example:

      oarlock member move http://10.0.0.9:2380 --token-file token
    """
    new_url = single_endpoint(url)
    admin = connect_admin([*peer, new_url], token_file, timeout)
    member = member_of(admin.status(new_url), promote=False)
    changed = admin.change(update_urls(member))
    print_note(f"{member.id} is at {member.peer_url}" if changed else f"{member.id} was already at {member.peer_url}")
    print_change("", {"node_id": member.id, "peer_url": member.peer_url, "client_url": member.client_url}, output)


@app.command("transfer", cls=OutputCommand)
def transfer(
    node_id: IdArgument,
    token_file: TokenFileOption,
    peer: PeerOption = DEFAULT_PEERS,
    timeout: TimeoutOption = 15.0,
    output: OutputOption = Output.TEXT,
) -> None:
    """Transfer leadership to another voter.

    Example:

      oarlock member transfer m2-0123456789abcdef --token-file token
    """
    admin = connect_admin(peer, token_file, timeout)
    check_id(admin.configuration(), node_id)
    url, _ = admin.leader()
    reply = admin.post(url, "/admin/transfer", {"target": node_id}, TransferResponse, what="the leadership transfer")
    print_note(f"{reply.leader} is the leader in term {reply.term}")
    print_change("", reply.model_dump(), output)


@app.command("defragment", cls=OutputCommand)
def defragment(
    url: Annotated[str, typer.Argument(help="Peer URL of the member.", show_default=False)],
    token_file: TokenFileOption,
    timeout: TimeoutOption = 3600.0,
    output: OutputOption = Output.TEXT,
) -> None:
    """Return the free space in a member's state file to the file system.

    The member keeps serving, and needs free disk space for one copy of its data. Defragment one member at a time, and
    the leader last. If this command times out, the member continues; run the command again to wait for the result.

    Example:

      oarlock member defragment http://10.0.0.2:2380 --token-file token
    """
    target = single_endpoint(url)
    admin = connect_admin([target], token_file, timeout)
    admin.status(target)  # An unresponsive member fails this request quickly.
    reply = admin.post(target, "/admin/defragment", {}, DefragmentResponse, what="the defragmentation")
    before, after = reply.before_bytes / (1 << 20), reply.after_bytes / (1 << 20)
    print_note(f"the state file of {reply.node_id} had {before:,.1f} MiB, and now has {after:,.1f} MiB")
    print_change("", reply.model_dump(), output)


@app.command("clear-alarm", cls=OutputCommand)
def clear_alarm(
    url: Annotated[str, typer.Argument(help="Peer URL of the member.", show_default=False)],
    token_file: TokenFileOption,
    timeout: TimeoutOption = 10.0,
    output: OutputOption = Output.TEXT,
) -> None:
    """Clear the alarm of a member whose repair has changed the results of writes.

    Check the data of your applications first, because acknowledged writes may have been undone. The command does not
    change any data.

    Example:

      oarlock member clear-alarm http://10.0.0.2:2380 --token-file token
    """
    target = single_endpoint(url)
    admin = connect_admin([target], token_file, timeout)
    reply = admin.post(target, "/admin/clear-alarm", {}, ClearAlarmResponse, what="clearing the alarm")
    print_note(f"cleared the alarm of {reply.node_id}" if reply.cleared else f"{reply.node_id} has no alarm")
    print_change("", reply.model_dump(), output)


@app.command("reset", cls=OutputCommand)
def reset(
    node_id: IdArgument,
    url: Annotated[str, typer.Argument(help="Peer URL of the member.", show_default=False)],
    token_file: TokenFileOption,
    timeout: TimeoutOption = 30.0,
    output: OutputOption = Output.TEXT,
) -> None:
    """Reset a member: quarantine its data and give it a new node ID.

    You must first remove the member from the cluster, unless its data is damaged (state Corrupt) or belongs to a
    different cluster (state Stale).

    The old data is moved to a `quarantine-N` directory inside the data directory. In general, you must delete the
    quarantined data yourself. The member may delete that data automatically when disk space runs low, but only if two
    conditions were met before the reset: the member was removed from its cluster, and the leader reported that all
    members had the same state.

    Example:

      oarlock member reset m4-0123456789abcdef http://10.0.0.4:2380 --token-file token
    """
    target = single_endpoint(url)
    admin = connect_admin([target], token_file, timeout)
    if not re.fullmatch(NODE_ID, node_id):
        raise CommandError(
            f"{node_id} is not a node ID: the member at {target} has the node ID {admin.status(target).node_id}", USAGE
        )
    # The request ID is derived from the node ID, so repeating a completed reset returns the original response.
    body = {"request_id": f"cli.{node_id}", "node_id": node_id}
    reply = admin.post(target, "/admin/reset", body, ResetResponse, what="the reset")
    print_note(f"the data of {node_id} is quarantined in {reply.quarantine}")
    print_change(reply.node_id, reply.model_dump(), output)
