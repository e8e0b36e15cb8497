"""Implements `oarlock cluster recover`, which uses one member's data to rebuild a cluster after a loss of quorum.

See safety rule 37 (quorum recovery). The decisions are made in `oarlock.wire.recovery_decision`, not here. The command
asks for confirmation before the one irreversible step, and it can be interrupted at any point and run again.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection, Mapping
from typing import Annotated, TypeVar

import httpx
import typer
from pydantic import ValidationError

from oarlock.admin.client import AdminClient, after_change
from oarlock.admin.membership_edits import add_learners, member_of
from oarlock.cli.connections import connect_admin
from oarlock.cli.inputs import stdin_is_terminal
from oarlock.cli.options import DEFAULT_PEERS, OutputOption, TokenFileOption
from oarlock.cli.output import FAILED, UNKNOWN, USAGE, CommandError, Output, print_change, print_note
from oarlock.cli.revision_options import BumpRevisionOption, MinRevisionOption
from oarlock.cli.safe_text import table
from oarlock.client.diagnostics import connect_failed, foreign_server, no_response, problem_of
from oarlock.errors import CallError
from oarlock.revision_jump import DEFAULT_JUMP, RevisionJump
from oarlock.wire.admin_models import MemberModel, RecoverResponse, State, StatusResponse
from oarlock.wire.recovery_decision import RecoveryDecision, clusters_of, members_of, possibly_active
from oarlock.wire.recovery_steps import (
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

T = TypeVar("T")

Found = Mapping[str, StatusResponse | AdminFailure]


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
    timeout: Annotated[float, typer.Option(help="Maximum time to wait, in seconds.", min=1.0)] = 300.0,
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
    admin = connect_admin(peer, token_file, timeout)
    found = drive(admin, collect_statuses(admin.urls))
    lost, successor = _clusters(found)
    if cancelling:
        _cancel(admin, lost, successor, gone, start_over, output)
        return
    quarantine = ""
    if successor is None:
        leader = drive(admin, confirmed_leader(found))
        if leader is None:
            for note in _notes(found, gone):
                print_note(note)
            if missing := _missing_in(found, lost, gone):
                raise CommandError(missing, reason="not_fenced")
            if not yes and not stdin_is_terminal():
                raise CommandError("stdin is not a terminal, so the recovery cannot be confirmed: add --yes", USAGE)
            known = max(one.revision for one in found.values() if isinstance(one, StatusResponse))
            done = _recover(admin, lost, gone, jump, known, start_over=start_over, ask=not yes)
            successor, quarantine = done.cluster_id, done.quarantine
        elif any(isinstance(one, StatusResponse) and one.recovered_from for one in found.values()):
            successor = lost  # An earlier run of this command recovered the cluster, but may not have finished.
        else:
            why = (
                f"the cluster has a quorum, and {leader} is its leader: use `oarlock member replace` to replace lost"
                " members"
            )
            raise CommandError(why, reason="has_quorum")
    if jump != DEFAULT_JUMP and not quarantine:
        print_note(
            "warning: the cluster was already recovered, so --bump-revision and --min-revision have no effect now"
        )
    with after_change(f"the cluster was recovered as {successor}: run the same command again to continue"):
        voters = _grow_back(admin, lost, successor)
    print_change(successor, {"cluster_id": successor, "quarantine": quarantine, "voters": voters}, output)


def drive(admin: AdminClient, steps: RecoverySteps[T]) -> T:
    """Runs the generator `steps`, which implements a part of the recovery, and returns its result.

    The generator yields admin API requests. This function sends each request, and passes the response back.
    """
    said: AdminReply = None
    while True:
        try:
            call = steps.send(said)
        except StopIteration as end:
            result: T = end.value
            return result
        try:
            said = _call(admin, call)
        except CallError as e:
            said = AdminFailure("" if e.reason in ("unreachable", "no_answer") else e.reason, str(e))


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
    # After a write request, no_such_route means that the member's version is too old. After a read request, it means
    # that the URL is wrong, because every version serves the status route.
    if changes and problem.get("code") == "no_such_route":
        return AdminFailure(
            "too_old",
            "its Oarlock release is too old to support freezing: stop it permanently, and name it with --gone",
        )
    admin.check(call.url, response, write=changes)
    if problem:
        return AdminFailure(problem["code"], str(problem.get("detail")))
    try:
        return None if call.response_type is None else call.response_type.model_validate_json(response.content)
    except ValidationError:
        raise foreign_server(call.url, response, write=changes) from None


def _clusters(found: Found) -> tuple[str, str | None]:
    """Returns two cluster IDs: the ID before the recovery, and the ID after it.

    The second ID is None if the recovery has not happened yet. Raises CommandError.
    """
    statuses = {url: one for url, one in found.items() if isinstance(one, StatusResponse)}
    if mixed := _copy_and_original(statuses):
        copy, other = mixed
        why = (
            f"{copy} is a copy and {other} is not. In --peer, list either only the members that run on"
            " copied data, or only the members of the original cluster"
        )
        if statuses[other].copied_from is not None:
            why = (
                f"{copy} and {other} run on copied data but have different scopes: choose a new --scope, and restart"
                " both members with it"
            )
        raise CommandError(why, USAGE)
    lost, successors = clusters_of(list(statuses.values()))
    if len(lost) > 1:
        raise CommandError(
            f"these members belong to different clusters, {' and '.join(sorted(lost))}. Every --peer URL must belong to"
            " the same cluster",
            USAGE,
        )
    if not lost:
        failures = {url: one.why for url, one in found.items() if isinstance(one, AdminFailure)}
        refused = [why if url in why else f"{url}: {why}" for url, why in failures.items()]
        raise CommandError("; ".join(refused) or "these members are Idle and have no cluster data to recover")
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
    refused = drive(admin, cancel(str(uuid.uuid4()), lost, admin.urls, gone, start_over=start_over))
    if refused:
        reasons = "; ".join(f"{url}: {one.why}" for url, one in refused.items())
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
    ask: bool,
) -> RecoverResponse:
    request_id = str(uuid.uuid4())
    everybody = drive(admin, freeze(request_id, lost, admin.urls))
    if not everybody.frozen:
        raise CommandError("; ".join(f"{url}: {one.why}" for url, one in everybody.failures.items()))
    judgement = everybody.decide(gone, start_over=start_over)
    _show(everybody, judgement, gone)
    cancelling = "To unfreeze the members, run the command with --cancel"
    if not judgement.can_proceed:
        why = f"{_obstacle(everybody, judgement)}. {cancelling}"
        raise CommandError(why, reason="not_fenced", problem={"retryable": bool(judgement.contested)})
    assert judgement.survivor is not None, "a recovery that may proceed has a survivor"
    if not jump.minimum:
        print_note("if this data predates an earlier restore or recovery of the cluster, give --min-revision")
    question = f"Recover the cluster from {judgement.survivor.node_id}? This cannot be undone"
    if ask and not typer.confirm(question, err=True):
        raise CommandError(f"nothing was recovered. {cancelling}", reason="declined")
    done = drive(admin, recover(request_id, lost, everybody, jump=jump, known_revision=known_revision))
    if isinstance(done, AdminFailure):
        code = FAILED if done.code else UNKNOWN
        raise CommandError(f"{judgement.survivor.node_id}: {done.why}. Run the same command again to continue", code)
    print_note(f"{done.node_id} is the first voter of cluster {done.cluster_id}")
    return done


def _show(everybody: StepResults, judgement: RecoveryDecision, gone: Collection[str]) -> None:
    """Prints the state of each member, and warns about writes that may be lost."""
    rows = [("ID", "STATE", "LAST ENTRY", "PEER URL")]
    for url, one in everybody.frozen.items():
        last = f"{one.last_term}.{one.last_index}" if one.failure is None else "unreadable"
        rows.append((one.node_id, "frozen", last, url))
    known = {m.id: m for c in possibly_active(everybody.frozen.values()) for m in members_of(c)}
    here = {one.node_id for one in everybody.frozen.values()}
    for member in known.values():
        if member.id not in here:
            rows.append((member.id, "gone" if member.id in gone else "missing", "", member.peer_url))
    for line in table(rows).split("\n"):
        print_note(line)
    for one in judgement.unreadable:
        print_note(f"the data of {one.node_id} cannot be read: {one.failure}")
    if lost := [*(node_id for node_id in known if node_id in gone), *(one.node_id for one in judgement.unreadable)]:
        print_note(f"if a write was stored only on {', '.join(lost)}, it will be lost")


def _obstacle(everybody: StepResults, judgement: RecoveryDecision) -> str:
    if judgement.returned:
        return (
            f"--gone names {', '.join(judgement.returned)}, which responded: omit --gone for members that are running"
        )
    if judgement.outdated:
        return "; ".join(f"the data of {one.node_id} is intact, but {one.failure}" for one in judgement.outdated)
    if judgement.missing:
        refused = {url: one.why for url, one in everybody.failures.items()}
        return "; ".join(_missing(member, refused.get(member.peer_url)) for member in judgement.missing)
    if judgement.silent:
        return f"no member responds at {', '.join(judgement.silent)}: start that member, or omit its URL from --peer"
    if judgement.chosen:
        why = "If the earlier recovery did not create a cluster, or if the new cluster is lost too, add --start-over"
        return (
            f"the cluster may already have been recovered from {', '.join(judgement.chosen)}, so check that member"
            f" first. {why}"
        )
    if judgement.contested:
        return "another recovery of this cluster is in progress: run the command again after it has finished"
    return "none of the members has readable data: restore a backup instead"


def _notes(found: Found, gone: Collection[str]) -> list[str]:
    """Returns the warnings that the user should read before confirming."""
    statuses = [one for one in found.values() if isinstance(one, StatusResponse)]
    known = {m.id for one in statuses if one.configuration is not None for m in members_of(one.configuration)}
    notes = [f"warning: --gone {one} matches no member; give one full node ID" for one in gone if one not in known]
    if copy := next((one for one in statuses if one.copied_from is not None), None):
        scope = f"the scope {copy.scope}" if copy.scope else "no scope"
        notes.append(
            f"this recovery detaches a copy from {copy.copied_from} and makes it an independent cluster. The copy has"
            f" {scope}. The scope cannot be changed after the recovery. Before you continue, make sure that the copy"
            " and the original have different scopes and different cluster tokens"
        )
    return notes


def _missing_in(found: Found, lost: str, gone: Collection[str]) -> str:
    """Checks that every configured member either has responded or is named with --gone.

    Returns "" if so, and otherwise an error message that lists the missing members. The recovery cannot succeed while a
    member is missing, so the command exits before it freezes any member.
    """
    here = {url: one for url, one in found.items() if isinstance(one, StatusResponse)}
    of_lost = [one for one in here.values() if one.cluster_id == lost]
    known = {m.id: m for one in of_lost if one.configuration is not None for m in members_of(one.configuration)}
    accounted = {*gone, *(one.node_id for one in of_lost)}
    why = {
        url: one.why if isinstance(one, AdminFailure) else f"its URL is now served by {one.node_id}"
        for url, one in found.items()
    }
    return "; ".join(_missing(m, why.get(m.peer_url)) for m in known.values() if m.id not in accounted)


def _missing(member: MemberModel, why: str | None) -> str:
    return (
        f"{member.id} is missing ({why or 'it does not respond'}): add its URL to --peer, or start it. If its data is"
        f" permanently lost, add --gone {member.id}"
    )


def _grow_back(admin: AdminClient, lost: str, successor: str) -> list[str]:
    """Resets the frozen members, adds all Idle members to the new cluster, and returns the node IDs of its voters."""
    found = drive(admin, collect_statuses(admin.urls))
    statuses = {url: one for url, one in found.items() if isinstance(one, StatusResponse)}
    frozen = {url: one.node_id for url, one in statuses.items() if one.cluster_id == lost and one.state is State.FROZEN}
    learners = {m.peer_url for one in statuses.values() if one.configuration for m in one.configuration.learners}
    for url, done in drive(admin, reset(frozen, successor)).items():
        if isinstance(done, AdminFailure):
            print_note(f"{frozen[url]} was not reset: {done.why}")
    admin.urls = [url for url, one in statuses.items() if one.cluster_id == successor]
    idle: dict[str, MemberModel] = {}  # The key is the node ID, because a member may be reachable at several URLs.
    for url in statuses:
        while (now := admin.try_status(url)) is not None and now.state is State.REPLAYING and admin.pause():
            pass  # The member is restarting after its reset.
        if now is not None and now.state is State.IDLE:
            idle[now.node_id] = member_of(now, promote=learners.isdisjoint((url, now.peer_url)))
    if newcomers := list(idle.values()):
        print_note(f"adding {', '.join(m.id for m in newcomers)}")
        # A member is briefly busy after its reset, so `member_unreachable` is retried.
        admin.change(add_learners(newcomers), wait_on=("member_unreachable",))
        voters = {m.id for m in newcomers if m.promote}
        admin.wait_until(lambda now: voters <= {m.id for m in now.voters}, "the promotion of the other members")
    return [m.id for m in admin.configuration().voters]
