"""Defines the commands of `kubectl raft`.

The commands in this module only do I/O: they read, display or change a cluster. Their logic is in pure functions in
other modules.
"""

import json
import time
from dataclasses import asdict
from typing import Annotated

import typer
from rich.console import Console, RenderableType
from rich.live import Live
from rich.text import Text

from oarlock.base.stdio import printable
from oarlock.cli.command_base import OutputCommand, leading_option
from oarlock.cli.options import OutputOption
from oarlock.cli.output import (
    FAILED,
    USAGE,
    CommandError,
    Output,
    print_change,
    print_note,
    print_result,
    stdout_is_terminal,
)
from oarlock.cli.redaction import redacted
from oarlock.cli.safe_text import table
from oarlock.cluster.problems import LEADER_UNREACHABLE
from oarlock.version import __version__
from oarlock.wire.machine_summary import describe_machine
from oarlock_kubectl.console.command import open_console
from oarlock_kubectl.create_backup import backup
from oarlock_kubectl.doctor.finding import Finding
from oarlock_kubectl.doctor.report import examine, list_warnings
from oarlock_kubectl.global_flags import HELP, RootWithGlobalFlags
from oarlock_kubectl.kubectl import CLUSTERS, Kubectl
from oarlock_kubectl.list_backups import backups
from oarlock_kubectl.member_commands import TOKEN_FILE, own_url
from oarlock_kubectl.observe import find_cluster, observe_cluster
from oarlock_kubectl.observed_state import ObservedCluster, is_ready
from oarlock_kubectl.options import ContextOption, KubeconfigOption, NameArgument, NamespaceOption, connect, object_name
from oarlock_kubectl.recover import detach, recover
from oarlock_kubectl.render import find_machine, format_member_rows, render_tree, summarize_cluster, summarize_members
from oarlock_kubectl.restore.command import restore
from oarlock_kubectl.take_over import take_over_archive
from oarlock_operator import names

PIPED_WIDTH = 1_000_000  # wide enough that no line of the tree is wrapped in a pipe or a file
PAUSE_SECONDS = 5.0  # the refresh interval of --watch; each refresh starts a process in a Pod

app = typer.Typer(
    name="raft",
    cls=RootWithGlobalFlags,
    epilog=HELP,
    help="Inspect, diagnose, back up and recover RaftClusters.",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    rich_markup_mode="rich",
    add_completion=False,  # kubectl provides shell completion (see complete.py).
    context_settings={"help_option_names": ["-h", "--help"]},
)


def _print_version(desired: bool) -> None:
    if desired:
        typer.echo(f"kubectl-raft {__version__}")
        raise typer.Exit


@app.callback()
def root(
    version: Annotated[
        bool,
        typer.Option("--version", callback=_print_version, is_eager=True, help="Print the plugin's version and exit."),
    ] = False,
    namespace: Annotated[str | None, leading_option("--namespace", "-n")] = None,
    context: Annotated[str | None, leading_option("--context")] = None,
    kubeconfig: Annotated[str | None, leading_option("--kubeconfig")] = None,
) -> None:
    """Inspect, diagnose, back up and recover RaftClusters."""


@app.command("status", cls=OutputCommand)
def status(
    name: NameArgument = None,
    watch: Annotated[
        bool, typer.Option("--watch", "-w", help="Refresh the status every 5 seconds until you press Ctrl-C.")
    ] = False,
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Show a cluster's members, volumes, conditions and current operation.

    The command queries the members directly, so it works even if the operator is down or the cluster has no leader.

    Examples:

      kubectl raft status

      kubectl raft status three -n prod --watch
    """
    kubectl = connect(namespace, context, kubeconfig)
    observed = observe_cluster(kubectl, name)
    if not watch:
        print_result(json.dumps(summarize_cluster(observed), indent=2)) if output is Output.JSON else _show_tree(
            observed
        )
        return
    if output is Output.JSON or not stdout_is_terminal():
        _watch_status(kubectl, observed, output)
    with Live(render_tree(observed), console=_make_console(), screen=True, auto_refresh=False) as live:
        while True:
            time.sleep(PAUSE_SECONDS)
            live.update(_render_status(kubectl, observed.name), refresh=True)


def _make_console() -> Console:
    return Console(markup=False, emoji=False, highlight=False, width=None if stdout_is_terminal() else PIPED_WIDTH)


def _show_tree(observed: ObservedCluster) -> None:
    console = _make_console()
    with console.capture() as text:
        console.print(render_tree(observed), end="")
    print_result(text.get().rstrip("\n"))


def _render_status(kubectl: Kubectl, name: str) -> RenderableType:
    """Returns the status tree.

    If the status cannot be read, returns the error text instead, so that --watch survives an API server outage.
    """
    try:
        return render_tree(observe_cluster(kubectl, name))
    except CommandError as e:
        return Text(printable(redacted(str(e))))


def _watch_status(kubectl: Kubectl, observed: ObservedCluster, output: Output) -> None:
    """Prints the status once, and again whenever it changes.

    This function implements --watch if the output is JSON or goes to a pipe.
    """
    last = None
    while True:
        cluster_summary = summarize_cluster(observed)
        now = {
            **cluster_summary,
            "operator_renewed": None,
            "members": [{**member, "free_bytes": None} for member in cluster_summary["members"]],
        }
        if now != last:
            print_result(json.dumps(cluster_summary)) if output is Output.JSON else _show_tree(observed)
        last = now
        time.sleep(PAUSE_SECONDS)
        observed = observe_cluster(kubectl, observed.name)


@app.command("members", cls=OutputCommand)
def list_members(
    name: NameArgument = None,
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """List a cluster's members with their node IDs and peer URLs.

    Annotations such as oarlock.dev/replace identify a member by its node ID.

    Example:

      kubectl raft members three -o json
    """
    observed = observe_cluster(connect(namespace, context, kubeconfig), name)
    if observed.configuration is None:
        raise CommandError(
            f"no member of {observed.name} reported the member list. To find the cause, run: "
            f"kubectl raft doctor {observed.name}"
        )
    if observed.leader is None:
        print_note("no leader responds, so this list may be stale. It comes from the member with the most recent log")
    print_result(
        json.dumps(summarize_members(observed), indent=2)
        if output is Output.JSON
        else table(format_member_rows(observed))
    )


@app.command("transfer", cls=OutputCommand)
def transfer(
    pod: Annotated[
        str,
        typer.Argument(
            help="Pod of the voter that should become the leader, such as three-1.",
            show_default=False,
            callback=object_name,
        ),
    ],
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Transfer leadership to the member in the given Pod, without an outage.

    Example:

      kubectl raft transfer three-1
    """
    cluster = pod.rpartition("-")[0]
    if names.ordinal_of_pod(cluster, pod) is None:
        raise CommandError(f"{pod} is not the name of a member's Pod: expected CLUSTER-ORDINAL, such as three-1", USAGE)
    kubectl = connect(namespace, context, kubeconfig)
    observed = observe_cluster(kubectl, cluster)
    if (unreachable := observed.unreachable_leader) is not None:
        raise CommandError(
            f"only the leader can transfer its leadership, but it does not respond. {unreachable.evidence} "
            f"{LEADER_UNREACHABLE.on_kubernetes}",
            reason="unreachable",
        )
    if observed.leader is None:
        raise CommandError(
            f"{cluster} has no leader. To find the cause, run: kubectl raft doctor {cluster}", reason="no_leader"
        )
    target = next((voter for voter in observed.voters() if names.member_name(voter) == pod), None)
    if target is None:
        raise CommandError(
            f"{pod} is not a voter of {cluster}. To list the voters, run: kubectl raft members {cluster}",
            reason="unknown_member",
        )
    # The command finds the leader from any Pod. A Pod that is not Ready may have no kubelet that could run it.
    preferred = (names.member_name(observed.leader.node_id), pod)
    runner = max(observed.pods, key=lambda one: (is_ready(one), *(one["metadata"]["name"] == n for n in preferred)))
    seconds = observed.timing.transfer_seconds
    wait = f"--timeout={seconds:g}"
    arguments = ("member", "transfer", target, TOKEN_FILE, f"--peer={own_url(runner)}", wait)
    response = kubectl.member(runner["metadata"]["name"], *arguments, changes=True, seconds=seconds + 10)
    print_note(f"{names.member_name(response['leader'])} is the leader in term {response['term']}")
    print_change("", response, output)


@app.command("pause", cls=OutputCommand)
def pause(
    name: NameArgument = None,
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Stop the operator from changing a cluster's members, Pods and volumes.

    The members keep serving clients, but the operator does not repair failures until you resume the cluster.

    Example:

      kubectl raft pause three
    """
    cluster = _annotate_paused(connect(namespace, context, kubeconfig), name, "=true")
    print_note(
        f"{cluster} is paused, so the operator will not repair it. To resume, run: kubectl raft resume {cluster}"
    )
    print_change("", {"name": cluster, "paused": True}, output)


@app.command("resume", cls=OutputCommand)
def resume(
    name: NameArgument = None,
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Let the operator manage a paused cluster again.

    Example:

      kubectl raft resume three
    """
    cluster = _annotate_paused(connect(namespace, context, kubeconfig), name, "-")
    print_note(f"{cluster} is resumed, so the operator manages it again")
    print_change("", {"name": cluster, "paused": False}, output)


def _annotate_paused(kubectl: Kubectl, name: str | None, value: str) -> str:
    """Changes the pause annotation, and returns the cluster's name.

    `value` is the suffix for `kubectl annotate`: `=true` sets the annotation, and `-` removes it.
    """
    cluster = str(find_cluster(kubectl, name)["metadata"]["name"])
    kubectl.change("annotate", f"{CLUSTERS}/{cluster}", f"{names.PAUSED_ANNOTATION}{value}", "--overwrite")
    return cluster


app.command("console", cls=OutputCommand)(open_console)
app.command("recover", cls=OutputCommand)(recover)
app.command("detach", cls=OutputCommand)(detach)
app.command("backup", cls=OutputCommand)(backup)
app.command("backups", cls=OutputCommand)(backups)
app.command("restore", cls=OutputCommand)(restore)
app.command("take-over-archive", cls=OutputCommand)(take_over_archive)


@app.command("doctor", cls=OutputCommand)
def doctor(
    name: NameArgument = None,
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Diagnose a cluster, and suggest commands for each problem that is found.

    The command changes nothing. It exits with code 1 if it finds a problem. A cluster without TLS or authentication
    gets only a warning, unless its spec opts out.

    Example:

      kubectl raft doctor three
    """
    observed = observe_cluster(connect(namespace, context, kubeconfig), name, with_surroundings=True)
    findings, unseen = examine(observed), sorted(set(observed.denied.values()))
    warnings = list_warnings(observed)
    if output is Output.JSON:
        found = {"findings": list(map(asdict, findings)), "warnings": list(map(asdict, warnings))}
        print_result(json.dumps({"name": observed.name, **found, "missing_rights": unseen}))
    else:
        blocks = list(map(_format_finding, findings)) or [f"{observed.name}: no problems were found"]
        print_result("\n\n".join([*blocks, *(f"warning: {_format_finding(warning)}" for warning in warnings)]))
        if machine := find_machine(observed):
            print_note(f"state machine: {describe_machine(machine)}")
        for denial in unseen:
            print_note(f"not examined: {denial}")
    if findings:
        raise typer.Exit(FAILED)


def _format_finding(finding: Finding) -> str:
    commands = "".join(f"\n    {printable(command)}" for command in finding.commands)
    what, why, section = map(printable, (finding.what, finding.why, finding.section))
    remedy = f"\n  fix: {finding.remedy}" if finding.remedy else ""
    return f"{what}\n  why: {why}{remedy}\n  next:{commands}\n  more: {section}"
