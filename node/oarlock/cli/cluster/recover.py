"""Implements `oarlock cluster recover`, which uses one member's data to rebuild a cluster after a loss of quorum.

See safety rule 37 (quorum recovery). The decisions are made in `oarlock.quorum_recovery.decision`, not here. The
command asks for confirmation before the one irreversible step, and it can be interrupted at any point and run again.
"""

import uuid
from collections.abc import Collection, Mapping
from typing import Annotated

import httpx
import typer
from pydantic import ValidationError

from oarlock.admin_client.client import AdminClient, after_change
from oarlock.admin_client.membership_edits import add_learners, member_of
from oarlock.cli.backup.revision_options import BumpRevisionOption, MinRevisionOption, revision_notes
from oarlock.cli.connections import connect_admin
from oarlock.cli.inputs import stdin_is_terminal
from oarlock.cli.options import DEFAULT_PEERS, OutputOption, TokenFileOption
from oarlock.cli.output import FAILED, UNKNOWN, USAGE, CommandError, Output, print_change, print_note
from oarlock.cli.safe_text import table
from oarlock.client.diagnostics import connect_failed, foreign_server, no_response, problem_of
from oarlock.cluster.remedies import NO_INTACT_MEMBER
from oarlock.cluster.revision_jump import DEFAULT_JUMP, RevisionJump
from oarlock.errors import CallError
from oarlock.quorum_recovery.decision import RecoveryDecision, clusters_of, possibly_active
from oarlock.quorum_recovery.steps import (
    AdminCall,
    AdminFailure,
    AdminReply,
    RecoverySteps,
    StepResults,
    cancel,
    collect_statuses,
    confirmed_leader,
    freeze,
    recover,
    reset,
)
from oarlock.wire.admin_models import MemberModel, RecoverResponse, State, StatusResponse

StatusReplies = Mapping[str, StatusResponse | AdminFailure]


def recover_cluster(
    token_file: TokenFileOption,
    peer: Annotated[
        list[str],
        typer.Option(
            "--peer",
            "-p",
            envvar="OARLOCK_PEERS",
            help="Peer URLs of all members, including the lost ones (port 2380 by default). Repeat the option or"
            " separate URLs with commas.",
        ),
    ] = DEFAULT_PEERS,
    gone: Annotated[
        list[str],
        typer.Option(
            "--gone",
            help="Node ID of a member that will never run again because its disk is lost or destroyed. Repeatable.",
        ),
    ] = [],  # noqa: B006
    start_over: Annotated[
        bool,
        typer.Option(
            "--start-over",
            help="Recover again even though an earlier recovery had started. Use this option only if the earlier"
            " recovery did not create a cluster, or if the cluster that it created is lost too.",
        ),
    ] = False,
    yes: Annotated[
        bool, typer.Option("--yes", help="Do not ask for confirmation before the irreversible step.")
    ] = False,
    cancelling: Annotated[
        bool,
        typer.Option(
            "--cancel",
            help="Cancel an unfinished recovery, and let the members resume. This is impossible once the recovery has"
            " created the new cluster.",
        ),
    ] = False,
    bump_revision: BumpRevisionOption = None,
    min_revision: MinRevisionOption = None,
    timeout: Annotated[float, typer.Option(help="Maximum time to wait.", min=1.0)] = 300.0,
    output: OutputOption = Output.TEXT,
) -> None:
    """Recover a cluster that has permanently lost its quorum, or turn a copy of a cluster into an independent cluster.

    The command freezes the surviving members, so that they stop voting and serving clients. It then shows the last log
    entry of each member. After you confirm, the member with the newest data becomes the first voter of a new cluster.
    The other members then join that cluster. Any write that none of the surviving members has stored is lost. You can
    interrupt the command and run it again.

    If the members run on copied data directories (state Copied), list all members of the copy in --peer.
    The original cluster is not contacted.

    Examples:

      oarlock cluster recover -p http://m1:2380,http://m2:2380,http://m3:2380 --token-file token

      oarlock cluster recover --token-file token --gone m2-0123456789abcdef --gone m3-0123456789abcdef

      oarlock cluster recover --cancel --token-file token
    """
    jump = RevisionJump(bump_revision or 0, min_revision or 0)
    if cancelling and jump != DEFAULT_JUMP:
        raise CommandError("--bump-revision and --min-revision cannot be combined with --cancel", USAGE)
    admin = connect_admin(peer, token_file, timeout, one_cluster=False)
    replies = run_steps(admin, collect_statuses(admin.urls))
    lost, successor = _cluster_ids(replies)
    if cancelling:
        _cancel(admin, lost, successor, gone, start_over, output)
        return
    quarantine = ""
    if successor is None:
        leader = run_steps(admin, confirmed_leader(replies))
        if leader is None:
            for note in _notes(replies, gone):
                print_note(note)
            if missing := _find_missing_members(replies, lost, gone):
                raise CommandError(missing, reason="not_fenced")
            if not yes and not stdin_is_terminal():
                raise CommandError("stdin is not a terminal, so the recovery cannot be confirmed: add --yes", USAGE)
            known_revision = max(reply.revision for reply in replies.values() if isinstance(reply, StatusResponse))
            outcome = _recover(admin, lost, gone, jump, known_revision, start_over=start_over, confirm=not yes)
            successor, quarantine = outcome.cluster_id, outcome.quarantine
        elif any(isinstance(reply, StatusResponse) and reply.recovered_from for reply in replies.values()):
            successor = lost  # An earlier run of this command recovered the cluster, but may not have finished.
        else:
            reason = (
                f"the cluster has a quorum, and {leader} is its leader: use `oarlock member replace` to replace lost"
                " members"
            )
            raise CommandError(reason, reason="has_quorum")
    if jump != DEFAULT_JUMP and not quarantine:
        print_note(
            "warning: the cluster was already recovered, so --bump-revision and --min-revision have no effect now"
        )
    with after_change(f"the cluster was recovered as {successor}: run the same command again to continue"):
        voters = _rejoin_members(admin, lost, successor)
    if quarantine and (status := admin.try_status(admin.urls[0])) is not None:
        for note in revision_notes(status.revision):
            print_note(note)
    print_change(successor, {"cluster_id": successor, "quarantine": quarantine, "voters": voters}, output)


def run_steps[T](admin: AdminClient, steps: RecoverySteps[T]) -> T:
    """Runs the generator `steps`, which implements a part of the recovery, and returns its result.

    The generator yields admin API requests. This function sends each request, and passes the response back.
    """
    reply: AdminReply = None
    while True:
        try:
            call = steps.send(reply)
        except StopIteration as end:
            result: T = end.value
            return result
        try:
            reply = _call(admin, call)
        except CallError as e:
            reply = AdminFailure("" if e.reason in ("unreachable", "no_answer") else e.reason, str(e))


def _call(admin: AdminClient, call: AdminCall) -> AdminReply:
    changes = call.body is not None
    body = call.body.model_dump(exclude_none=True) if call.body is not None else None
    try:
        response = admin.client.request(
            "POST" if changes else "GET", call.url + call.path, json=body, timeout=admin.seconds if changes else 10.0
        )
    except (httpx.ConnectError, httpx.ConnectTimeout) as e:
        raise connect_failed(call.url, e) from None
    except httpx.HTTPError as e:
        raise no_response(call.url, e, write=changes) from None
    problem = problem_of(response) if response.status_code >= 400 else {}
    admin.check(call.url, response, write=changes)
    if problem:
        return AdminFailure(problem["code"], str(problem.get("detail")))
    try:
        return None if call.response_type is None else call.response_type.model_validate_json(response.content)
    except ValidationError:
        raise foreign_server(call.url, response, write=changes) from None


def _cluster_ids(replies: StatusReplies) -> tuple[str, str | None]:
    """Returns two cluster IDs: the ID before the recovery, and the ID after it.

    The second ID is None if the recovery has not happened yet. Raises CommandError.
    """
    statuses = {url: reply for url, reply in replies.items() if isinstance(reply, StatusResponse)}
    if mixed := _copy_and_original(statuses):
        copy, other = mixed
        reason = (
            f"{copy} is a copy and {other} is not. In --peer, list either only the members that run on"
            " copied data, or only the members of the original cluster"
        )
        if statuses[other].copied_from is not None:
            reason = (
                f"{copy} and {other} run on copied data but have different scopes: choose a new --scope, and restart"
                " both members with it"
            )
        raise CommandError(reason, USAGE)
    lost, successors = clusters_of(list(statuses.values()))
    if len(lost) > 1:
        raise CommandError(
            f"these members belong to different clusters, {' and '.join(sorted(lost))}. Every --peer URL must belong to"
            " the same cluster",
            USAGE,
        )
    if not lost:
        failures = {url: reply.why for url, reply in replies.items() if isinstance(reply, AdminFailure)}
        refused = [reason if url in reason else f"{url}: {reason}" for url, reason in failures.items()]
        raise CommandError(
            "; ".join(refused)
            or "these members are Idle and have no cluster data to recover. If another member still has its data, add"
            " its URL to --peer. Otherwise, restore the data with `oarlock cluster bootstrap` and --from or --archive"
        )
    return lost[0], successors.get(lost[0])


def _copy_and_original(statuses: Mapping[str, StatusResponse]) -> tuple[str, str] | None:
    """Returns the URLs of two members that must not be recovered together, or None if there is no such pair.

    The first member runs on copied data. The second belongs to the original cluster, or to a different copy.

    A member without a Raft configuration cannot always tell that it is a copy. Such a member is therefore returned as
    the second member only if its scope (the name of its installation) differs from the first member's scope.
    """
    for url, copy in statuses.items():
        for other_url, other in statuses.items():
            if copy.copied_from is None or other.cluster_id != copy.cluster_id:
                continue
            if other.scope != copy.scope or (other.copied_from is None and other.configuration is not None):
                return url, other_url
    return None


def _cancel(
    admin: AdminClient, lost: str, successor: str | None, gone: Collection[str], start_over: bool, output: Output
) -> None:
    if successor is not None:
        raise CommandError(f"it is too late to cancel: the cluster was already recovered as {successor}")
    refused = run_steps(admin, cancel(str(uuid.uuid4()), lost, admin.urls, gone, start_over=start_over))
    if refused:
        reasons = "; ".join(f"{url}: {failure.why}" for url, failure in refused.items())
        raise CommandError(
            f"not all members could be unfrozen: {reasons}. Start the missing members, or name lost members with --gone"
        )
    print_note("no member is frozen anymore")
    print_change("", {"cluster_id": lost}, output)


def _recover(
    admin: AdminClient,
    lost: str,
    gone: Collection[str],
    jump: RevisionJump = DEFAULT_JUMP,
    known_revision: int = 0,
    *,
    start_over: bool,
    confirm: bool,
) -> RecoverResponse:
    request_id = str(uuid.uuid4())
    results = run_steps(admin, freeze(request_id, lost, admin.urls))
    if not results.frozen:
        raise CommandError("; ".join(f"{url}: {failure.why}" for url, failure in results.failures.items()))
    decision = results.decide(gone, start_over=start_over)
    _print_decision(results, decision, gone)
    cancelling = "To unfreeze the members, run the command with --cancel"
    if not decision.can_proceed:
        reason = f"{_describe_obstacle(results, decision)}. {cancelling}"
        raise CommandError(reason, reason="not_fenced", problem={"retryable": bool(decision.contested)})
    assert decision.survivor is not None, "a recovery that may proceed has a survivor"
    question = f"Recover the cluster from {decision.survivor.node_id}? This cannot be undone"
    if confirm and not typer.confirm(question, err=True):
        raise CommandError(f"nothing was recovered. {cancelling}", reason="declined")
    outcome = run_steps(admin, recover(request_id, lost, results, jump=jump, known_revision=known_revision))
    if isinstance(outcome, AdminFailure):
        code = FAILED if outcome.code else UNKNOWN
        raise CommandError(f"{decision.survivor.node_id}: {outcome.why}. Run the same command again to continue", code)
    print_note(f"{outcome.node_id} is the first voter of cluster {outcome.cluster_id}")
    return outcome


def _print_decision(results: StepResults, decision: RecoveryDecision, gone: Collection[str]) -> None:
    """Prints the state of each member, and warns about writes that may be lost."""
    rows = [("ID", "STATE", "LAST ENTRY", "PEER URL")]
    for url, item in results.frozen.items():
        last = f"{item.last_term}.{item.last_index}" if item.failure is None else "unreadable"
        rows.append((item.node_id, "frozen", last, url))
    configured = {m.id: m for c in possibly_active(results.frozen.values()) for m in c.member_records}
    reachable = {item.node_id for item in results.frozen.values()}
    for member in configured.values():
        if member.id not in reachable:
            rows.append((member.id, "gone" if member.id in gone else "missing", "", member.peer_url))
    for line in table(rows).split("\n"):
        print_note(line)
    for item in decision.unreadable:
        print_note(f"the data of {item.node_id} cannot be read: {item.failure}")
    if lost := [
        *(node_id for node_id in configured if node_id in gone),
        *(item.node_id for item in decision.unreadable),
    ]:
        print_note(f"if a write was stored only on {', '.join(lost)}, it will be lost")


def _describe_obstacle(results: StepResults, decision: RecoveryDecision) -> str:
    if decision.returned:
        return f"--gone names {', '.join(decision.returned)}, which responded: omit --gone for members that are running"
    if decision.outdated:
        return "; ".join(f"the data of {item.node_id} is intact, but {item.failure}" for item in decision.outdated)
    if decision.missing:
        refused = {url: item.why for url, item in results.failures.items()}
        return "; ".join(_describe_missing_member(member, refused.get(member.peer_url)) for member in decision.missing)
    if decision.silent:
        return f"no member responds at {', '.join(decision.silent)}: start that member, or omit its URL from --peer"
    if decision.chosen:
        reason = "If the earlier recovery did not create a cluster, or if the new cluster is lost too, add --start-over"
        return (
            f"the cluster may already have been recovered from {', '.join(decision.chosen)}, so check that member"
            f" first. {reason}"
        )
    if decision.contested:
        return "another recovery of this cluster is in progress: run the command again after it has finished"
    return f"none of the members has readable data: {NO_INTACT_MEMBER}"


def _notes(replies: StatusReplies, gone: Collection[str]) -> list[str]:
    """Returns the warnings that the user should read before confirming."""
    statuses = [item for item in replies.values() if isinstance(item, StatusResponse)]
    configured = {m.id for item in statuses if item.configuration is not None for m in item.configuration.members}
    notes = [
        f"warning: --gone {item} matches no member; give one full node ID" for item in gone if item not in configured
    ]
    if copy := next((item for item in statuses if item.copied_from is not None), None):
        scope = f"the scope {copy.scope}" if copy.scope else "no scope"
        notes.append(
            f"this recovery detaches a copy from {copy.copied_from} and makes it an independent cluster. The copy has"
            f" {scope}. The scope cannot be changed after the recovery. Before you continue, make sure that the copy"
            " and the original have different scopes and different cluster tokens"
        )
    return notes


def _find_missing_members(replies: StatusReplies, lost: str, gone: Collection[str]) -> str:
    """Checks that every configured member either has responded or is named with --gone.

    Returns "" if so, and otherwise an error message that lists the missing members. The recovery cannot succeed while a
    member is missing, so the command exits before it freezes any member.
    """
    reachable = {url: reply for url, reply in replies.items() if isinstance(reply, StatusResponse)}
    lost_statuses = [reply for reply in reachable.values() if reply.cluster_id == lost]
    configured = {
        m.id: m
        for reply in lost_statuses
        if reply.configuration is not None
        for m in reply.configuration.member_records
    }
    accounted = {*gone, *(reply.node_id for reply in lost_statuses)}
    reason = {
        url: reply.why if isinstance(reply, AdminFailure) else f"its URL is now served by {reply.node_id}"
        for url, reply in replies.items()
    }
    return "; ".join(
        _describe_missing_member(m, reason.get(m.peer_url)) for m in configured.values() if m.id not in accounted
    )


def _describe_missing_member(member: MemberModel, reason: str | None) -> str:
    return (
        f"{member.id} is missing ({reason or 'it does not respond'}): add its URL to --peer, or start it. If its data"
        f" is permanently lost, add --gone {member.id}"
    )


def _rejoin_members(admin: AdminClient, lost: str, successor: str) -> list[str]:
    """Resets the frozen members, adds all Idle members to the new cluster, and returns the node IDs of its voters."""
    replies = run_steps(admin, collect_statuses(admin.urls))
    statuses = {url: reply for url, reply in replies.items() if isinstance(reply, StatusResponse)}
    frozen = {
        url: reply.node_id
        for url, reply in statuses.items()
        if reply.cluster_id == lost and reply.state is State.FROZEN
    }
    learners = {m.peer_url for reply in statuses.values() if reply.configuration for m in reply.configuration.learners}
    for url, outcome in run_steps(admin, reset(frozen, successor)).items():
        if isinstance(outcome, AdminFailure):
            print_note(f"{frozen[url]} was not reset: {outcome.why}")
    admin.urls = [url for url, reply in statuses.items() if reply.cluster_id == successor]
    idle: dict[str, MemberModel] = {}  # The key is the node ID, because a member may be reachable at several URLs.
    for url in statuses:
        while (current := admin.try_status(url)) is not None and current.state is State.REPLAYING and admin.pause():
            pass  # The member is restarting after its reset.
        if current is not None and current.state is State.IDLE:
            idle[current.node_id] = member_of(current, promote=learners.isdisjoint((url, current.peer_url)))
    if newcomers := list(idle.values()):
        print_note(f"adding {', '.join(m.id for m in newcomers)}")
        # A member is briefly busy after its reset, so `member_unreachable` is retried.
        admin.change(add_learners(newcomers), wait_on=("member_unreachable",))
        voters = {m.id for m in newcomers if m.promote}
        admin.wait_until(lambda current: voters <= {m.id for m in current.voters}, "the promotion of the other members")
    return [m.id for m in admin.configuration().voters]
