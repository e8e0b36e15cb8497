"""`oarlock cluster`: the first member of a new cluster, which may go on from a backup, and the last of a lost one."""

from __future__ import annotations

import uuid
from typing import Annotated

import typer

from oarlock.cli.backup_file import open_backup
from oarlock.cli.command_base import OutputCommand
from oarlock.cli.commands.bootstrap_from_backup import restore
from oarlock.cli.commands.cluster_recover import recover_cluster
from oarlock.cli.connections import connect_admin, split_endpoints
from oarlock.cli.inputs import argument_text
from oarlock.cli.options import DEFAULT_PEERS, OutputOption, TokenFileOption
from oarlock.cli.output import USAGE, CommandError, Output, print_change, print_note
from oarlock.wire.admin_models import BootstrapResponse

app = typer.Typer(help="Create a cluster, or recover one.", no_args_is_help=True)


@app.callback()
def group() -> None:
    """Create a cluster, or recover one."""


app.command("recover", cls=OutputCommand)(recover_cluster)


@app.command("bootstrap", cls=OutputCommand)
def bootstrap(
    token_file: TokenFileOption,
    peer: Annotated[
        list[str],
        typer.Option(
            "--peer", "-p", envvar="OARLOCK_PEERS", help="Peer URL of the member that becomes the first of the cluster."
        ),
    ] = DEFAULT_PEERS,
    cluster_id: Annotated[str, typer.Option(help="Name of the cluster. A random part is added to it.")] = "oarlock",
    min_voters: Annotated[
        int, typer.Option(help="Refuse writes until the cluster has had this many voters.", min=1, max=9)
    ] = 1,
    request_id: Annotated[
        str | None, typer.Option(help="Id of an earlier attempt whose outcome is unknown, to repeat it safely.")
    ] = None,
    backup: Annotated[
        str | None,
        typer.Option("--from", help="Begin with the keys of this backup; '-' is stdin.", show_default=False),
    ] = None,
    prefix: Annotated[str, typer.Option(help="With --from: restore only keys that begin with this.")] = "",
    keep_tokens: Annotated[
        bool, typer.Option("--keep-tokens", help="With --from: the clients' tokens in the backup stay valid.")
    ] = False,
    timeout: Annotated[
        float | None,
        typer.Option(help="Timeout of the whole command in seconds.", min=1.0, show_default="30; 3600 with --from"),
    ] = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Create a cluster with one member. Do this once; add the other members with `member add`.

    With --from, the cluster begins with a backup, which is checked first. Access rights that were on stay on; then
    `auth enable` issues a new administrator's token.

    Examples:

      oarlock cluster bootstrap --token-file token

      oarlock cluster bootstrap -p http://10.0.0.1:2380 --min-voters 3 --token-file token

      oarlock cluster bootstrap --from backup.snapshot --min-voters 3 --token-file token
    """
    request = argument_text(request_id or str(uuid.uuid4()), "--request-id")
    cluster_id, prefix = argument_text(cluster_id, "--cluster-id"), argument_text(prefix, "--prefix")
    urls = split_endpoints(peer)
    if len(urls) > 1:
        raise CommandError("several peers are given: name the one that begins the cluster with --peer", USAGE)
    url = urls[0]
    if backup is None and (prefix or keep_tokens):
        raise CommandError("--prefix and --keep-tokens say what to take of a backup: name it with --from", USAGE)
    admin = connect_admin([url], token_file, timeout or (30.0 if backup is None else 3600.0))
    body = {"request_id": request, "cluster_id": cluster_id, "min_voters": min_voters}
    if backup is None:
        answer = admin.post(
            url, "/admin/bootstrap", body, BootstrapResponse, what=f"bootstrap (--request-id {request})"
        )
    else:
        with open_backup(backup, prefix) as source:
            answer = restore(admin, url, source, body, prefix=prefix, keep_tokens=keep_tokens)
    print_note(f"{answer.node_id} is the first voter of cluster {answer.cluster_id}")
    if min_voters > 1:
        print_note(f"writes begin when {min_voters} voters have joined: oarlock member add PEER_URL")
    print_change("", answer.model_dump(), output)
