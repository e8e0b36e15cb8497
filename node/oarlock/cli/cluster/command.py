"""Implements `oarlock cluster`, which creates a cluster, optionally from saved data, or recovers a lost quorum."""

import uuid
from collections.abc import Callable, Sequence
from functools import partial
from typing import Annotated, Any

import typer

from oarlock.admin_client.client import AdminClient
from oarlock.cli.backup.archive_access import (
    IdentityOption,
    LatestOption,
    RevisionOption,
    TimelineOption,
    TimeOption,
    parse_target,
)
from oarlock.cli.backup.backup_file import open_backup
from oarlock.cli.backup.revision_options import BumpRevisionOption, MinRevisionOption
from oarlock.cli.cluster import bootstrap_from_backup, protection
from oarlock.cli.cluster.bootstrap_from_archive import ArchivePoint, restore_point
from oarlock.cli.cluster.bootstrap_from_backup import RestoreOptions
from oarlock.cli.cluster.certificates import certificates
from oarlock.cli.cluster.credentials import credentials
from oarlock.cli.cluster.formation import RESUME, Created, form_cluster, read_statuses
from oarlock.cli.cluster.recover import recover_cluster
from oarlock.cli.cluster.running_cluster import check_no_running_cluster
from oarlock.cli.command_base import OutputCommand, is_on_command_line
from oarlock.cli.connections import connect_admin, split_endpoints
from oarlock.cli.inputs import argument_text
from oarlock.cli.options import DEFAULT_PEERS, OutputOption, TokenFileOption
from oarlock.cli.output import USAGE, CommandError, Output, print_change, print_note
from oarlock.cluster.revision_jump import DEFAULT_JUMP, RevisionJump
from oarlock.wire.admin_models import MAX_VOTERS, BootstrapResponse

app = typer.Typer(help="Create a cluster and its credentials, or recover from a loss of quorum.", no_args_is_help=True)


@app.callback()
def group() -> None:
    """Create a cluster and its credentials, or recover from a loss of quorum."""


app.command("certificates", cls=OutputCommand)(certificates)
app.command("credentials", cls=OutputCommand)(credentials)
app.command("recover", cls=OutputCommand)(recover_cluster)


@app.command("bootstrap", cls=OutputCommand)
def bootstrap(
    context: typer.Context,
    token_file: TokenFileOption,
    peer: Annotated[
        list[str],
        typer.Option(
            "--peer",
            "-p",
            envvar="OARLOCK_PEERS",
            help="Peer URLs of all members of the new cluster. Repeat the option or separate them with commas. The"
            " environment variable is accepted only if it names a single member.",
        ),
    ] = DEFAULT_PEERS,
    cluster_id: Annotated[
        str, typer.Option(help="Name of the cluster. A random suffix is appended to form the cluster ID.")
    ] = "oarlock",
    min_voters: Annotated[
        int,
        typer.Option(
            help="Reject writes until the new cluster has this many voters, and at least all listed members.",
            min=1,
            max=MAX_VOTERS,
        ),
    ] = 1,
    request_id: Annotated[
        str | None, typer.Option(help="To safely retry an attempt whose outcome is unknown, give its request ID.")
    ] = None,
    force_empty: Annotated[
        bool,
        typer.Option(
            "--force-empty",
            help="Create an empty cluster although a member knows of an existing cluster. Stop the remaining members"
            " of that cluster first, or clients may use both clusters.",
        ),
    ] = False,
    no_auth: Annotated[
        bool,
        typer.Option(
            "--no-auth",
            help="Do not enable authentication, so that every client has full access. A restore never disables the"
            " authentication of its backup.",
        ),
    ] = False,
    plaintext: Annotated[
        bool, typer.Option("--plaintext", help="Accept members without TLS, which send data and tokens unencrypted.")
    ] = False,
    backup: Annotated[
        str | None,
        typer.Option(
            "--from",
            help="Backup or etcd snapshot to restore into the new cluster, or '-' for stdin.",
            show_default=False,
        ),
    ] = None,
    archive: Annotated[
        str | None,
        typer.Option(
            metavar="URL",
            help="Archive to restore: a directory, s3://BUCKET/PREFIX or azure://ACCOUNT/CONTAINER/PREFIX.",
            show_default=False,
        ),
    ] = None,
    latest: LatestOption = False,
    time: TimeOption = None,
    revision: RevisionOption = None,
    timeline: TimelineOption = None,
    identity: IdentityOption = None,
    prefix: Annotated[str, typer.Option(help="Restore only the keys with this prefix.")] = "",
    keep_tokens: Annotated[
        bool, typer.Option("--keep-tokens", help="Keep the restored data's client tokens, users and roles.")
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
            help="Timeout for the whole command.",
            min=1.0,
            show_default="30s, 2m for several members, or a day for a restore",
        ),
    ] = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Create a cluster, optionally from a backup or an archive.

    List all members with --peer. Each must be running and have an empty data directory. The command bootstraps the
    member with the lowest node ID, and adds the others. The cluster accepts writes when they have joined. After an
    interruption, run the same command again to resume. Never run it automatically when the members start, because it
    would replace a cluster that has lost all its disks with an empty one. If only some members have lost their data,
    use `oarlock member replace`.

    The members must use TLS, and the cluster requires a client token from the start. Run `oarlock cluster certificates`
    before you start the members, and `oarlock cluster credentials` after this command.

    With --archive, the command restores a time, a revision or the latest point. It needs twice the size of the data in
    TMPDIR.

    With --from, the backup is verified and then restored into the new cluster. The new cluster starts at a much higher
    revision than the backup, unless you give --keep-revision. An etcd snapshot is first converted to Oarlock's format,
    which needs temporary space in TMPDIR.

    Examples:

      oarlock cluster bootstrap -p https://10.0.0.1:2380,https://10.0.0.2:2380,https://10.0.0.3:2380 --token-file token

      oarlock cluster bootstrap --plaintext --no-auth --token-file token

      oarlock cluster bootstrap --from backup.snapshot -p URL1,URL2,URL3 --token-file token

      oarlock cluster bootstrap --archive /mnt/archive --time '10m ago' -p URL1,URL2,URL3 --token-file token

      oarlock cluster bootstrap --from etcd.snapshot --keep-revision -p URL1,URL2,URL3 --token-file token
    """
    request_id = argument_text(request_id, "--request-id") if request_id else None
    cluster_id, urls = argument_text(cluster_id, "--cluster-id"), split_endpoints(peer)
    jump = RevisionJump(bump_revision or 0, min_revision or 0)
    options = RestoreOptions(argument_text(prefix, "--prefix"), keep_tokens, keep_revision, jump)
    if archive is None and (latest or (time, revision, timeline) != (None, None, None)):
        raise CommandError("--latest, --time, --revision and --timeline need an archive: name it with --archive", USAGE)
    _check_options(options, urls, backup, archive)
    restores = backup is not None or archive is not None
    if force_empty and restores:
        raise CommandError("a restore does not create an empty cluster: omit --force-empty", USAGE)
    if len(urls) > 1 and not is_on_command_line(context, "peer"):
        raise CommandError(
            "OARLOCK_PEERS names several peers, but the members of a new cluster must be given explicitly: list them"
            " with --peer",
            USAGE,
        )
    if not plaintext:
        protection.check_peer_urls(urls)
    protection.check_token(token_file)
    default_seconds = 86_400.0 if restores else 120.0 if len(urls) > 1 else 30.0
    admin = connect_admin(urls, token_file, timeout or default_seconds, one_cluster=False)
    min_voters = max(min_voters, len(urls))
    body = {"request_id": request_id, "cluster_id": cluster_id, "min_voters": min_voters, "authentication": not no_auth}
    resume = RESUME

    def prepare_single_member() -> None:
        members = read_statuses(admin, urls)
        if not plaintext:
            protection.check_advertised_urls(members)
        if restores:
            check_no_running_cluster(admin, members)

    def create(url: str, request: dict[str, Any]) -> Created:
        if force_empty:
            request = request | {"force_empty": True}
        return _create(admin, url, backup, request, options)

    form = partial(form_cluster, admin, urls, restores=restores, force_empty=force_empty, plaintext=plaintext)
    if archive is None and len(urls) == 1 and request_id is None:
        body["request_id"] = str(uuid.uuid4())
        resume += f", and add --request-id {body['request_id']}"
    try:
        if archive is not None:
            target = parse_target(latest=latest, time=time, revision=revision)
            point = ArchivePoint(archive, time or str(target), target, timeline, identity)
            response, advice = form(body, partial(restore_point, admin, point, options))
        elif len(urls) > 1:
            response, advice = form(body, lambda first, request: create(first.url, request))
        elif restores and admin.try_status(urls[0]) is None:  # An unusable backup is reported without a wait.
            response, advice = _create(admin, urls[0], backup, body, options, before_upload=prepare_single_member)
        else:
            prepare_single_member()
            response, advice = create(urls[0], body)
    except KeyboardInterrupt:
        print_note(f"interrupted: {resume}")
        raise
    if len(urls) > 1:
        print_note(f"cluster {response.cluster_id} has {len(urls)} voters")
    else:
        print_note(f"{response.node_id} is the first voter of cluster {response.cluster_id}")
    if min_voters > len(urls):
        print_note(
            f"the cluster accepts writes once it has {min_voters} voters; add members with: oarlock member add PEER_URL"
        )
    for note in advice:
        print_note(note)
    print_change("", response.model_dump(), output)


def _check_options(options: RestoreOptions, urls: Sequence[str], backup: str | None, archive: str | None) -> None:
    restores = backup is not None or archive is not None
    contradictions = (
        (backup is not None and archive is not None, "give either --from or --archive"),
        (len(urls) > MAX_VOTERS, f"a cluster can have at most {MAX_VOTERS} voters: give fewer peers"),
        (
            not restores and (options.prefix or options.keep_tokens),
            "--prefix and --keep-tokens apply only to a restore: name the backup with --from",
        ),
        (
            archive is not None and options.keep_revision,
            "clients may have seen later revisions than the archived point: omit --keep-revision",
        ),
        (
            not restores and options.keep_revision,
            "--keep-revision applies only to a restore: name the backup with --from",
        ),
        (
            options.jump != DEFAULT_JUMP and (not restores or options.keep_revision),
            "--bump-revision and --min-revision require --from or --archive, and cannot be combined with"
            " --keep-revision",
        ),
    )
    for is_given, message in contradictions:
        if is_given:
            raise CommandError(message, USAGE)


def _create(
    admin: AdminClient,
    url: str,
    name: str | None,
    body: dict[str, Any],
    options: RestoreOptions,
    before_upload: Callable[[], None] = lambda: None,
) -> Created:
    """Bootstraps one member, with the backup `name` if there is one."""
    if name is None:
        what = f"bootstrap (--request-id {body['request_id']})"
        request = protection.adapt_request(admin, url, body, backup_has_auth=False)
        advice = [protection.CREDENTIALS_ADVICE] if body["authentication"] else []
        return admin.post(url, "/admin/bootstrap", request, BootstrapResponse, what=what), advice
    with open_backup(name, options.prefix, with_users=options.keep_tokens, receiver_verifies=True) as backup:
        before_upload()
        request = protection.adapt_request(admin, url, body, backup_has_auth=backup.report.access.on)
        restore = bootstrap_from_backup.upload(admin, url, backup, options)
        response = bootstrap_from_backup.request(admin, url, request, restore)
        bootstrap_from_backup.check_result(response, backup, options)
        return response, list(bootstrap_from_backup.advise(backup, options, enables_auth=body["authentication"]))
