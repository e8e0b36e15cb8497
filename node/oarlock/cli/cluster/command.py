"""Implements `oarlock cluster`, which bootstraps a cluster, optionally from a backup, or recovers a lost quorum."""

from __future__ import annotations

import uuid
from functools import partial
from typing import Annotated

import typer

from oarlock.cli.backup.backup_file import open_backup
from oarlock.cli.backup.revision_options import BumpRevisionOption, MinRevisionOption
from oarlock.cli.cluster.bootstrap_from_backup import restore, verifies_like_this_command
from oarlock.cli.cluster.recover import recover_cluster
from oarlock.cli.command_base import OutputCommand
from oarlock.cli.connections import connect_admin, split_endpoints
from oarlock.cli.inputs import argument_text
from oarlock.cli.options import DEFAULT_PEERS, OutputOption, TokenFileOption
from oarlock.cli.output import USAGE, CommandError, Output, print_change, print_note
from oarlock.cluster.revision_jump import DEFAULT_JUMP, RevisionJump
from oarlock.wire.admin_models import BootstrapResponse

app = typer.Typer(help="Create a cluster, or recover from a loss of quorum.", no_args_is_help=True)


@app.callback()
def group() -> None:
    """Create a cluster, or recover from a loss of quorum."""


app.command("recover", cls=OutputCommand)(recover_cluster)


@app.command("bootstrap", cls=OutputCommand)
def bootstrap(
    token_file: TokenFileOption,
    peer: Annotated[
        list[str],
        typer.Option(
            "--peer", "-p", envvar="OARLOCK_PEERS", help="Peer URL of the Idle member that becomes the first voter."
        ),
    ] = DEFAULT_PEERS,
    cluster_id: Annotated[
        str, typer.Option(help="Name of the cluster. A random suffix is appended to form the cluster ID.")
    ] = "oarlock",
    min_voters: Annotated[
        int, typer.Option(help="Reject writes until the new cluster has grown to this many voters.", min=1, max=9)
    ] = 1,
    request_id: Annotated[
        str | None, typer.Option(help="To safely retry an attempt whose outcome is unknown, give its request ID.")
    ] = None,
    backup: Annotated[
        str | None,
        typer.Option(
            "--from",
            help="Backup or etcd snapshot to restore into the new cluster, or '-' for stdin.",
            show_default=False,
        ),
    ] = None,
    prefix: Annotated[str, typer.Option(help="With --from, restore only the keys with this prefix.")] = "",
    keep_tokens: Annotated[
        bool, typer.Option("--keep-tokens", help="With --from, keep the backup's client tokens, users and roles.")
    ] = False,
    keep_revision: Annotated[
        bool,
        typer.Option(
            "--keep-revision",
            help="With --from, keep the backup's revision number and key history. This is safe only if all writers"
            " were stopped before the file was saved, and the old cluster is never used again.",
        ),
    ] = False,
    bump_revision: BumpRevisionOption = None,
    min_revision: MinRevisionOption = None,
    timeout: Annotated[
        float | None,
        typer.Option(
            help="Timeout for the whole command, in seconds.", min=1.0, show_default="30, or a day with --from"
        ),
    ] = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Create a cluster with one member, optionally from a backup.

    Run this command once, and then add the other members with `oarlock member add`.

    With --from, the backup is verified and then restored into the new cluster. If authentication was enabled in the
    backup, it stays enabled. Run `oarlock auth enable` afterward to issue a new administrator token. The new cluster
    starts at a much higher revision than the backup, unless you give --keep-revision. An etcd snapshot is first
    converted to Oarlock's format, which needs temporary space in TMPDIR.

    Examples:

      oarlock cluster bootstrap --token-file token

      oarlock cluster bootstrap -p http://10.0.0.1:2380 --min-voters 3 --token-file token

      oarlock cluster bootstrap --from backup.snapshot --min-voters 3 --token-file token

      oarlock cluster bootstrap --from etcd.snapshot --keep-revision --min-voters 3 --token-file token
    """
    request = argument_text(request_id or str(uuid.uuid4()), "--request-id")
    cluster_id, prefix = argument_text(cluster_id, "--cluster-id"), argument_text(prefix, "--prefix")
    urls = split_endpoints(peer)
    if len(urls) > 1:
        raise CommandError("several peers were given: use --peer to name only the member to bootstrap", USAGE)
    url = urls[0]
    if backup is None and (prefix or keep_tokens):
        raise CommandError("--prefix and --keep-tokens apply only to a restore: name the backup with --from", USAGE)
    if backup is None and keep_revision:
        raise CommandError("--keep-revision applies only to a restore: name the backup with --from", USAGE)
    jump = RevisionJump(bump_revision or 0, min_revision or 0)
    if jump != DEFAULT_JUMP and (backup is None or keep_revision):
        reason = "--bump-revision and --min-revision require --from, and cannot be combined with --keep-revision"
        raise CommandError(reason, USAGE)
    admin = connect_admin([url], token_file, timeout or (30.0 if backup is None else 86_400.0))
    body = {"request_id": request, "cluster_id": cluster_id, "min_voters": min_voters}
    if backup is None:
        response = admin.post(
            url, "/admin/bootstrap", body, BootstrapResponse, what=f"bootstrap (--request-id {request})"
        )
    else:
        verifies = partial(verifies_like_this_command, admin, url)
        with open_backup(backup, prefix, with_users=keep_tokens, receiver_verifies=verifies) as source:
            response = restore(
                admin, url, source, body, prefix=prefix, keep_tokens=keep_tokens, keep_revision=keep_revision, jump=jump
            )
    print_note(f"{response.node_id} is the first voter of cluster {response.cluster_id}")
    if min_voters > 1:
        print_note(
            f"the cluster accepts writes once it has {min_voters} voters; add members with: oarlock member add PEER_URL"
        )
    print_change("", response.model_dump(), output)
