"""Implements `oarlock diff` and `oarlock undo`, which return keys to an earlier state while the cluster runs."""

import os
import sqlite3
from collections import Counter
from collections.abc import Iterator
from itertools import islice
from typing import Annotated

import typer

from oarlock.cli.backup.archive_access import IdentityOption, TimelineOption
from oarlock.cli.backup.download_target import exit_on_signals
from oarlock.cli.connections import connect
from oarlock.cli.inputs import argument_bytes, stdin_is_terminal
from oarlock.cli.options import DEFAULT_ENDPOINTS, ClientTokenOption, EndpointOption, ImpliedPrefixOption, OutputOption
from oarlock.cli.output import FAILED, UNKNOWN, USAGE, CommandError, Output, print_change, print_note, print_result
from oarlock.cli.undo.differences import disjoint
from oarlock.cli.undo.execution import check_deletions, execute
from oarlock.cli.undo.layout import keys, step_lines, summary
from oarlock.cli.undo.live_store import LiveStore, is_compacted
from oarlock.cli.undo.plan import Plan, State, open_plan
from oarlock.cli.undo.sources import Source, compared
from oarlock.client.diagnostics import NOT_APPLIED_SENTENCE
from oarlock.errors import CallError

PREVIEW_KEYS = 20
STALE_MINUTES = 10

PrefixesArgument = Annotated[
    list[str] | None, typer.Argument(metavar="PREFIX", help="Prefixes of the keys.", show_default=False)
]
AllOption = Annotated[bool, typer.Option("--all", help="Select every key instead of prefixes.")]
RevisionOption = Annotated[int | None, typer.Option("--revision", help="Revision of the earlier state.", min=0)]
TimeOption = Annotated[
    str | None, typer.Option("--time", help="Time of the earlier state, such as '10m ago' or 2026-05-04T12:30:00Z.")
]
FileOption = Annotated[
    str | None, typer.Option("--from", metavar="FILE", help="Backup or etcd snapshot that has the earlier state.")
]
ArchiveOption = Annotated[
    str | None,
    typer.Option("--archive", metavar="URL", help="Look up --time or --revision in this archive, not in the cluster."),
]
OnlyDeletedOption = Annotated[bool, typer.Option("--only-deleted", help="Select only the keys that no longer exist.")]
ValuesOption = Annotated[bool, typer.Option("--values", help="Also show the current and the earlier values.")]
OtherClusterOption = Annotated[
    bool, typer.Option("--other-cluster", help="Accept a backup or an archive of a different cluster.")
]


def diff(
    prefixes: PrefixesArgument = None,
    is_prefix: ImpliedPrefixOption = False,
    all_keys: AllOption = False,
    revision: RevisionOption = None,
    time: TimeOption = None,
    file: FileOption = None,
    archive: ArchiveOption = None,
    timeline: TimelineOption = None,
    identity: IdentityOption = None,
    other_cluster: OtherClusterOption = False,
    only_deleted: OnlyDeletedOption = False,
    values: ValuesOption = False,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Show which keys differ from an earlier state.

    Each line shows what `oarlock undo` would do with a key: create, update, delete or skip it. Nothing is changed.

    Examples:

      oarlock diff app/ --time '10m ago'

      oarlock diff app/ jobs/ --revision 42 --values

      oarlock diff --all --from backup.snapshot --json
    """
    source = Source(revision, time, file, archive, timeline, identity, other_cluster)
    store = LiveStore(connect(endpoint, client_token), _selected_prefixes(prefixes, all_keys))
    counts: Counter[str] = Counter()
    with exit_on_signals(), compared(store, source, only_deleted=only_deleted) as comparison:
        for step in comparison.differences:
            counts["leased" if step.leased else step.action] += 1
            try:
                print_result("\n".join(step_lines(step, output, values=values)))
            except BrokenPipeError:  # An open backup would report this as an error in reading its file.
                raise typer.Exit(FAILED) from None
    print_note(summary(comparison.earlier, comparison.revision, counts))


def undo(
    prefixes: PrefixesArgument = None,
    is_prefix: ImpliedPrefixOption = False,
    all_keys: AllOption = False,
    revision: RevisionOption = None,
    time: TimeOption = None,
    file: FileOption = None,
    archive: ArchiveOption = None,
    timeline: TimelineOption = None,
    identity: IdentityOption = None,
    other_cluster: OtherClusterOption = False,
    only_deleted: OnlyDeletedOption = False,
    values: ValuesOption = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Print the whole plan, and change nothing.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    one_by_one: Annotated[
        bool, typer.Option("--one-by-one", help="Write each key at its own revision, as is always done in /registry/.")
    ] = False,
    resume: Annotated[
        bool, typer.Option("--resume", help="Resume an unfinished plan of any age, and fail if there is no such plan.")
    ] = False,
    start_over: Annotated[
        bool, typer.Option("--start-over", help="Make a new plan instead of resuming an unfinished plan.")
    ] = False,
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Return keys to an earlier state while the cluster runs.

    The command shows its plan, asks for confirmation, and writes the earlier values as new revisions. It skips keys
    that had or have a lease, and it stops if a key has changed since the plan was made. To resume, run the same command
    with --resume. It then skips the changed keys.

    Examples:

      oarlock undo app/ --time '10m ago'

      oarlock undo app/ --from backup.snapshot --only-deleted

      oarlock undo app/ --archive s3://backups/prod --revision 42
    """
    source = Source(revision, time, file, archive, timeline, identity, other_cluster)
    selected = _selected_prefixes(prefixes, all_keys)
    if resume and start_over:
        raise CommandError("--start-over would replace the plan that --resume continues: omit one option", USAGE)
    if not (yes or dry_run or stdin_is_terminal()):
        raise CommandError("stdin is not a terminal, so the undo cannot be confirmed: add --yes or --dry-run", USAGE)
    store = LiveStore(connect(endpoint, client_token), selected)
    command = store.cluster_id, selected, only_deleted, revision, time, _file_identity(file), archive, timeline
    with exit_on_signals(), open_plan(command) as plan:
        if resumes := not start_over and _should_resume(plan, requested=resume):
            _prepare_resumption(store, plan)
        else:
            with compared(store, source, only_deleted=only_deleted) as comparison:
                plan.fill(*comparison)
        plan.header.one_by_one |= one_by_one
        if dry_run:
            for lines in _steps(plan, output, "pending", "leased", "changed", values=values):
                print_result("\n".join(lines))
        elif output is Output.TEXT or not yes:
            _preview(plan, values=values)
        print_note(summary(plan.header.earlier, plan.header.revision, plan.counts()))
        if dry_run:
            return
        if plan.count("pending"):
            _confirm(plan, yes=yes)
            _write(store, plan, skips_changed=resumes)
        _report(plan, output)
        if resumes:
            print_note(f"The saved plan did not cover changes after revision {plan.header.revision}.")
        plan.discard()


def _selected_prefixes(prefixes: list[str] | None, all_keys: bool) -> list[bytes]:
    """An empty prefix is rejected, because it usually comes from an unset variable in a script."""
    if all_keys == bool(prefixes) or "" in (prefixes or ()):
        raise CommandError("give either prefixes that are not empty, or --all for every key", USAGE)
    return disjoint(map(argument_bytes, prefixes or [""]))


def _file_identity(file: str | None) -> object:
    """Keeps a saved plan from being resumed for a different file with the same name."""
    return (os.path.realpath(file), os.path.getmtime(file)) if file and os.path.isfile(file) else file


def _should_resume(plan: Plan, *, requested: bool) -> bool:
    """Raises CommandError if the user may mean a different plan. The same command can be typed for a later accident."""
    if requested and not plan.is_saved:
        raise CommandError(
            f"{plan.path.parent} has no unfinished plan for this command. Use the same prefixes, source, host, user and"
            " TMPDIR as before, or omit --resume to make a new plan"
        )
    if not requested and plan.paused_seconds > STALE_MINUTES * 60:
        raise CommandError(
            f"the same command left an unfinished plan {plan.paused_seconds / 60:,.0f} minutes ago, which returns to"
            f" {plan.header.earlier}. Add --resume to finish that plan, or --start-over to make a new plan",
            USAGE,
        )
    return plan.is_saved


def _prepare_resumption(store: LiveStore, plan: Plan) -> None:
    header = plan.header
    print_note(f"Resuming a saved plan after {keys(header.undone)}. To make a new plan instead, add --start-over.")
    if plan.counts()["create"] and header.checked_revision < store.compact_revision():
        print_note(
            f"warning: the history after revision {header.checked_revision} has been compacted. If a key of this plan"
            " was created and deleted again in the compacted part, continuing creates that key, as a new plan would."
        )
        check_deletions(store, plan, None)


def _steps(plan: Plan, output: Output, *states: State, values: bool = False) -> Iterator[list[str]]:
    for state in states:
        for step in plan.steps(state):
            yield step_lines(step, output, values=values, changed=state == "changed")


def _preview(plan: Plan, *, values: bool) -> None:
    steps = plan.preview(PREVIEW_KEYS + 1)
    for state, step in islice(steps, PREVIEW_KEYS):
        for line in step_lines(step, Output.TEXT, values=values, changed=state == "changed"):
            print_note(line)
    if list(steps):
        print_note("... To see the whole plan, add --dry-run.")


def _confirm(plan: Plan, *, yes: bool) -> None:
    pending = plan.count("pending")
    if len(plan.next_batch()) < pending:
        print_note("The undo is not atomic: it needs several transactions, and clients can see the states in between.")
    if not yes and not typer.confirm(f"Change {keys(pending)}?", err=True):
        raise CommandError("the undo was not confirmed, so nothing was changed", reason="declined")
    plan.save()


def _write(store: LiveStore, plan: Plan, *, skips_changed: bool) -> None:
    def advice() -> str:
        return (
            f"The undo stopped after {keys(plan.header.undone)}. To resume it and skip any changed keys, run the same"
            f" command with --resume. To abandon it, delete {plan.path}"
        )

    try:
        execute(store, plan, skips_changed=skips_changed)
    except CallError as error:
        cause = "the history since the plan was made has been compacted" if is_compacted(error) else str(error)
        if plan.header.undone:
            cause = cause.removesuffix(f" {NOT_APPLIED_SENTENCE}")  # That is true only of the last request.
        elif not skips_changed and _is_rejection(error):  # Otherwise, the next attempt would resume a stale plan.
            plan.discard()
            raise
        code = UNKNOWN if error.unknown or plan.header.undone else FAILED
        problem = {**error.problem, "undone": plan.header.undone}
        raise CommandError(f"{cause.rstrip('.')}. {advice()}", code, reason=error.reason, problem=problem) from None
    except sqlite3.Error as error:
        raise CommandError(f"the plan cannot be updated: {error}. {advice()}", UNKNOWN, reason="file_error") from None
    except KeyboardInterrupt, SystemExit:
        print_note(advice())
        raise


def _is_rejection(error: CallError) -> bool:
    """After an outage, a conflict or a compaction, the plan is still useful, so these do not count."""
    return (
        not error.unknown
        and error.problem.get("retryable") is False
        and not is_compacted(error)
        and error.reason != "conflict"
    )


def _report(plan: Plan, output: Output) -> None:
    header, leased, changed = plan.header, plan.count("leased"), plan.count("changed")
    for (line,) in _steps(plan, output, "leased", "changed"):
        print_result(line, changed=True)
    text = f"Changed {keys(header.undone)}" + (f", and skipped {leased + changed:,}." if leased + changed else ".")
    if header.undone:
        text += f" The state before the undo is revision {header.revision}."
    counts = {"undone": header.undone, "skipped_leased": leased, "skipped_changed": changed}
    print_change(text, {**counts, "plan_revision": header.revision}, output)
