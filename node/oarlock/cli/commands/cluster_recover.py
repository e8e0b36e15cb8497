"""`oarlock cluster recover`: a cluster that has lost its quorum goes on from one member's data (docs/rules.md, 37).

Rules of this module: nothing is decided here (oarlock.wire.recovery_decision does); the one step that cannot be taken
back comes after a question; the command can be broken off anywhere, and repeated.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection, Mapping
from typing import Annotated, TypeVar

import httpx
import typer
from pydantic import ValidationError

from oarlock.admin.client import AdminClient, after_change
from oarlock.admin.membership_edits import adding, member_of
from oarlock.cli.connections import connect_admin
from oarlock.cli.inputs import stdin_is_terminal
from oarlock.cli.options import DEFAULT_PEERS, OutputOption, TokenFileOption
from oarlock.cli.output import FAILED, UNKNOWN, USAGE, CommandError, Output, print_change, print_note
from oarlock.cli.safe_text import table
from oarlock.client.diagnostics import connect_failed, foreign_server, no_response, problem_of
from oarlock.errors import CallError
from oarlock.wire.admin_models import MemberModel, RecoverResponse, State, StatusResponse
from oarlock.wire.recovery_decision import RecoveryDecision, clusters_of, in_force, members_of
from oarlock.wire.recovery_steps import (
    AdminCall,
    AdminFailure,
    AdminReply,
    RecoverySteps,
    StepResults,
    cancel,
    confirmed_leader,
    freeze,
    recover,
    reset,
    survey,
)

T = TypeVar("T")

Found = Mapping[str, StatusResponse | AdminFailure]


def recover_cluster(
    token_file: TokenFileOption,
    peer: Annotated[
        list[str],
        typer.Option("--peer", "-p", envvar="OARLOCK_PEERS", help="Peer URLs (port 2380) of all members there are."),
    ] = DEFAULT_PEERS,
    gone: Annotated[
        list[str],
        typer.Option(
            "--gone", help="Id of a member whose data will never run again: its disk is lost, or destroyed. Repeatable."
        ),
    ] = [],  # noqa: B006
    start_over: Annotated[
        bool,
        typer.Option(
            "--start-over", help="An earlier recovery made no cluster, or that cluster is lost as well: begin again."
        ),
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask before the step that cannot be undone.")] = False,
    cancelling: Annotated[
        bool, typer.Option("--cancel", help="Wake the frozen members again, as long as nothing was recovered.")
    ] = False,
    timeout: Annotated[float, typer.Option(help="Seconds to wait, at most.", min=1.0)] = 300.0,
    output: OutputOption = Output.TEXT,
) -> None:
    """Recover a cluster that has lost its quorum for good, or turn a copy into an independent cluster.

    It freezes the members that are left, and shows what they hold. After a question, the one with the newest data
    becomes the first of a new cluster, and the others join that one. Writes that only lost members had are lost. The
    command can be interrupted and repeated. For members in the state Copied, give --peer the URLs of all members of
    the copy. The original is not contacted.

    Examples:

      oarlock cluster recover -p http://10.0.0.1:2380 --token-file token

      oarlock cluster recover --token-file token --gone m2-0123456789abcdef --gone m3-0123456789abcdef

      oarlock cluster recover --cancel --token-file token
    """
    admin = connect_admin(peer, token_file, timeout)
    found = drive(admin, survey(admin.urls))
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
            done = _recover(admin, lost, gone, start_over=start_over, ask=not yes)
            successor, quarantine = done.cluster_id, done.quarantine
        elif any(isinstance(one, StatusResponse) and one.recovered_from for one in found.values()):
            successor = lost  # by an earlier run of this command, which may not have come to its end
        else:
            why = f"the cluster has a quorum, and {leader} leads: `oarlock member replace` replaces lost members"
            raise CommandError(why, reason="has_quorum")
    with after_change(f"the cluster was recovered as {successor}: the same command goes on"):
        voters = _grow_back(admin, lost, successor)
    print_change(successor, {"cluster_id": successor, "quarantine": quarantine, "voters": voters}, output)


def drive(admin: AdminClient, steps: RecoverySteps[T]) -> T:
    """Makes the calls of a step."""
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
    body = call.body.model_dump() if call.body is not None else None
    try:
        response = admin.client.request(
            "POST" if changes else "GET", call.url + call.path, json=body, timeout=admin.seconds if changes else 10.0
        )
    except (httpx.ConnectError, httpx.ConnectTimeout) as e:
        raise connect_failed(call.url, e) from None
    except httpx.HTTPError as e:
        raise no_response(call.url, e, write=changes) from None
    problem = problem_of(response) if response.status_code >= 400 else {}
    if changes and problem.get("code") == "no_such_route":  # Every version has the status, so there it is a wrong URL.
        return AdminFailure("too_old", "its version cannot be frozen: stop it for good, and name it with --gone")
    admin.check(call.url, response, write=changes)
    if problem:
        return AdminFailure(problem["code"], str(problem.get("detail")))
    try:
        return None if call.answer is None else call.answer.model_validate_json(response.content)
    except ValidationError:
        raise foreign_server(call.url, response, write=changes) from None


def _clusters(found: Found) -> tuple[str, str | None]:
    """(the cluster that it is about, and the one that it was recovered as, if it was). Raises CommandError."""
    statuses = {url: one for url, one in found.items() if isinstance(one, StatusResponse)}
    if mixed := _copy_and_original(statuses):
        copy, other = mixed
        why = f"{copy} is a copy and {other} is not: give --peer only the addresses of the copy or of the original"
        if statuses[other].copied_from is not None:
            why = f"the copies {copy} and {other} have different scopes: restart them with the same new --scope"
        raise CommandError(why, USAGE)
    lost, successors = clusters_of(list(statuses.values()))
    if len(lost) > 1:
        raise CommandError(f"these members are of several clusters, {' and '.join(sorted(lost))}: name one's", USAGE)
    if not lost:
        failures = {url: one.why for url, one in found.items() if isinstance(one, AdminFailure)}
        refused = [why if url in why else f"{url}: {why}" for url, why in failures.items()]
        raise CommandError("; ".join(refused) or "these members are Idle, and hold nothing of a cluster")
    return lost[0], successors.get(lost[0])


def _copy_and_original(statuses: Mapping[str, StatusResponse]) -> tuple[str, str] | None:
    """Returns the URLs of a copy and of a member that a recovery of this copy must not freeze, if both were named.

    A member that has no configuration yet does not know whether it is a copy, so its scope decides.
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
        raise CommandError(f"it is too late: the cluster was recovered as {successor}")
    refused = drive(admin, cancel(str(uuid.uuid4()), lost, admin.urls, gone, start_over=start_over))
    if refused:
        reasons = "; ".join(f"{url}: {one.why}" for url, one in refused.items())
        raise CommandError(
            f"not all members were woken: {reasons}. Start them, or name those with --gone that are lost"
        )
    print_note("no member is frozen any more")
    print_change("", {"cluster_id": lost}, output)


def _recover(admin: AdminClient, lost: str, gone: Collection[str], *, start_over: bool, ask: bool) -> RecoverResponse:
    request_id = str(uuid.uuid4())
    everybody = drive(admin, freeze(request_id, lost, admin.urls))
    if not everybody.frozen:
        raise CommandError("; ".join(f"{url}: {one.why}" for url, one in everybody.refused.items()))
    judgement = everybody.judge(gone, start_over=start_over)
    _show(everybody, judgement, gone)
    cancelling = "`--cancel` wakes the frozen members"
    if not judgement.may_go_on:
        why = f"{_obstacle(everybody, judgement)}. {cancelling}"
        raise CommandError(why, reason="not_fenced", problem={"retryable": bool(judgement.contested)})
    assert judgement.survivor is not None, "it may go on"
    question = f"Recover the cluster from {judgement.survivor.node_id}? This cannot be undone"
    if ask and not typer.confirm(question, err=True):
        raise CommandError(f"nothing was recovered. {cancelling}", reason="declined")
    done = drive(admin, recover(request_id, lost, everybody))
    if isinstance(done, AdminFailure):
        code = FAILED if done.code else UNKNOWN
        raise CommandError(f"{judgement.survivor.node_id}: {done.why}. The same command tries again", code)
    print_note(f"{done.node_id} is the first voter of cluster {done.cluster_id}")
    return done


def _show(everybody: StepResults, judgement: RecoveryDecision, gone: Collection[str]) -> None:
    """What was found, and what may be lost."""
    rows = [("ID", "STATE", "LAST ENTRY", "PEER URL")]
    for url, one in everybody.frozen.items():
        last = f"{one.last_term}.{one.last_index}" if one.failure is None else "unreadable"
        rows.append((one.node_id, "frozen", last, url))
    known = {m.id: m for c in in_force(everybody.frozen.values()) for m in members_of(c)}
    here = {one.node_id for one in everybody.frozen.values()}
    for member in known.values():
        if member.id not in here:
            rows.append((member.id, "gone" if member.id in gone else "missing", "", member.peer_url))
    for line in table(rows).split("\n"):
        print_note(line)
    for one in judgement.unreadable:
        print_note(f"the data of {one.node_id} cannot be read: {one.failure}")
    if lost := [*(node_id for node_id in known if node_id in gone), *(one.node_id for one in judgement.unreadable)]:
        print_note(f"writes that nobody had but {', '.join(lost)} are lost")


def _obstacle(everybody: StepResults, judgement: RecoveryDecision) -> str:
    if judgement.returned:
        return f"{', '.join(judgement.returned)} answers, and is not gone: leave out its --gone"
    if judgement.outdated:
        return "; ".join(f"the data of {one.node_id} is sound, but {one.failure}" for one in judgement.outdated)
    if judgement.missing:
        refused = {url: one.why for url, one in everybody.refused.items()}
        return "; ".join(_missing(member, refused.get(member.peer_url)) for member in judgement.missing)
    if judgement.silent:
        return f"nobody answers at {', '.join(judgement.silent)}: start that member, or leave it out of --peer"
    if judgement.chosen:
        why = "if no cluster came of it, or that one is lost as well, add --start-over"
        return f"the cluster may have gone on from {', '.join(judgement.chosen)} already: look there first; {why}"
    if judgement.contested:
        return "somebody else recovers this cluster at the same time: repeat the command when they are done"
    return "no member's data can be read: restore a backup"


def _notes(found: Found, gone: Collection[str]) -> list[str]:
    """Returns what the user should know before confirming."""
    statuses = [one for one in found.values() if isinstance(one, StatusResponse)]
    known = {m.id for one in statuses if one.configuration is not None for m in members_of(one.configuration)}
    notes = [f"warning: --gone {one} matches no member; give one full node ID" for one in gone if one not in known]
    if copy := next((one for one in statuses if one.copied_from is not None), None):
        scope = f"the scope {copy.scope}" if copy.scope else "no scope"
        notes.append(
            f"this detaches a copy from {copy.copied_from}. It has {scope}, and cannot change that afterwards: make"
            " sure that its scope and its cluster token differ from the original's"
        )
    return notes


def _missing_in(found: Found, lost: str, gone: Collection[str]) -> str:
    """What is in the way for certain, before anybody is frozen."""
    here = {url: one for url, one in found.items() if isinstance(one, StatusResponse)}
    of_lost = [one for one in here.values() if one.cluster_id == lost]
    known = {m.id: m for one in of_lost if one.configuration is not None for m in members_of(one.configuration)}
    accounted = {*gone, *(one.node_id for one in of_lost)}
    why = {url: one.why if isinstance(one, AdminFailure) else f"{one.node_id} is there" for url, one in found.items()}
    return "; ".join(_missing(m, why.get(m.peer_url)) for m in known.values() if m.id not in accounted)


def _missing(member: MemberModel, why: str | None) -> str:
    return (
        f"{member.id} is missing ({why or 'it does not respond'}): add its URL to --peer, start it, or if its data is"
        f" lost for good, add --gone {member.id}"
    )


def _grow_back(admin: AdminClient, lost: str, successor: str) -> list[str]:
    """Resets the frozen members, and adds them and all others that are Idle. The voters' ids."""
    found = drive(admin, survey(admin.urls))
    statuses = {url: one for url, one in found.items() if isinstance(one, StatusResponse)}
    frozen = {url: one.node_id for url, one in statuses.items() if one.cluster_id == lost and one.state is State.FROZEN}
    learners = {m.peer_url for one in statuses.values() if one.configuration for m in one.configuration.learners}
    for url, done in drive(admin, reset(frozen, successor)).items():
        if isinstance(done, AdminFailure):
            print_note(f"{frozen[url]} was not reset: {done.why}")
    admin.urls = [url for url, one in statuses.items() if one.cluster_id == successor]
    idle: dict[str, MemberModel] = {}  # by id, because --peer may name a member by another address than its own
    for url in statuses:
        while (now := admin.try_status(url)) is not None and now.state is State.REPLAYING and admin.pause():
            pass  # it begins anew
        if now is not None and now.state is State.IDLE:
            idle[now.node_id] = member_of(now, promote=learners.isdisjoint((url, now.peer_url)))
    if newcomers := list(idle.values()):
        print_note(f"adding {', '.join(m.id for m in newcomers)}")
        admin.change(adding(newcomers), wait_on=("member_unreachable",))  # They are busy right after their reset.
        voters = {m.id for m in newcomers if m.promote}
        admin.wait_until(lambda now: voters <= {m.id for m in now.voters}, "the return of the other members")
    return [m.id for m in admin.configuration().voters]
