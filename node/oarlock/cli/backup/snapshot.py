"""Implements `oarlock snapshot`, which saves a consistent backup, inspects backups and salvages a damaged state."""

import base64
import hashlib
import json
import os
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import httpx
import typer

from oarlock.cli.backup.backup_file import open_backup
from oarlock.cli.backup.checked_download import CheckedDownload, checked_download
from oarlock.cli.backup.snapshot_export import export
from oarlock.cli.command_base import OutputCommand, is_on_command_line
from oarlock.cli.command_client import TEMPORARY
from oarlock.cli.connections import connect, connect_admin
from oarlock.cli.inputs import argument_text
from oarlock.cli.options import DEFAULT_ENDPOINTS, TOKEN_FILE_VARIABLES, ClientTokenOption, EndpointOption, OutputOption
from oarlock.cli.output import USAGE, CommandError, Output, print_note, print_result
from oarlock.cli.safe_text import json_field, plural, table, text_field
from oarlock.client.diagnostics import CONNECT_SECONDS, call_error, check_port, connect_failed, no_response, problem_of
from oarlock.cluster.copy_time import MIN_SECONDS, copy_seconds
from oarlock.errors import WrongEndpoint

app = typer.Typer(no_args_is_help=True)


@app.callback()
def group() -> None:
    """Save, inspect and export backups.

    To restore a backup into a new cluster, run `oarlock cluster bootstrap --from FILE`. To bring keys back in a running
    cluster, run `oarlock undo PREFIX --from FILE`.
    """


@app.command("save", cls=OutputCommand)
def save(
    context: typer.Context,
    file: Annotated[str, typer.Argument(help="File to write, or '-' for stdout.", show_default=False)],
    endpoint: EndpointOption = DEFAULT_ENDPOINTS,
    client_token: ClientTokenOption = None,
    peer: Annotated[
        list[str] | None,
        typer.Option(
            "--peer",
            "-p",
            help="Peer URL of any member, to use instead of --endpoint. For a member that is embedded in a program,"
            " give its `url`. To give several URLs, repeat the option or separate them with commas.",
            show_default=False,
        ),
    ] = None,
    token_file: Annotated[
        Path | None,
        typer.Option(
            envvar=TOKEN_FILE_VARIABLES,
            help="With --peer, the file that contains the cluster token.",
            show_default=False,
        ),
    ] = None,
    last: Annotated[
        bool,
        typer.Option("--last", help="Save the member's most recent snapshot, and take a new one only if it has none."),
    ] = False,
    scratch_dir: Annotated[
        Path | None,
        typer.Option(
            help="Directory for the temporary copy that is needed to verify a backup that goes to stdout or a pipe.",
            exists=True,
            file_okay=False,
            show_default="TMPDIR",
        ),
    ] = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Save a snapshot of all keys to a file, and verify it.

    The command runs the checks of a restore. If the snapshot is incomplete or damaged, the command fails, and an
    existing file is not replaced. If the checks cannot run, for lack of space or because the snapshot has a newer
    format, the backup is saved with a warning that it is unchecked. A new file is readable only by its owner. A
    replaced file also keeps the permissions of its group.

    To restore the backup, run `oarlock cluster bootstrap --from FILE`.

    Examples:

      oarlock snapshot save backup.snapshot

      oarlock snapshot save backup.snapshot -e http://127.0.0.1:2389 --last

      oarlock snapshot save backup.snapshot --peer http://10.0.0.1:8000/raft --token-file token

      oarlock snapshot save - | gzip > backup.snapshot.gz     # bash: set -o pipefail
    """
    if peer:
        if is_on_command_line(context, "endpoint"):
            raise CommandError("--peer and --endpoint cannot be combined: give only one of them", USAGE)
        if token_file is None:
            raise CommandError("--peer requires the cluster token: give its file with --token-file", USAGE)
        admin = connect_admin(peer, token_file, MIN_SECONDS)
        with closing(admin.client) as http, checked_download(file, scratch_dir) as out:
            http.timeout = httpx.Timeout(MIN_SECONDS, connect=CONNECT_SECONDS)
            path = "/admin/snapshot" + ("?fresh=false" if last else "")
            size, index = _fetch(http, admin.urls, path, out, admin.check)
    else:
        if is_on_command_line(context, "token_file"):
            raise CommandError("--token-file applies only to a peer URL: give that URL with --peer", USAGE)
        with connect(endpoint, client_token) as client, checked_download(file, scratch_dir) as out:
            urls, path = client.ordered_urls(), "/v1/snapshot" + ("?fresh=false" if last else "?fresh=true")
            with client.connection(MIN_SECONDS) as http:
                size, index = _fetch(http, urls, path, out, _check_client_port)
    saved = f"saved {size} bytes to {file} (the state at log index {index})"
    if out.why_unchecked is None:
        print_note(f"{saved}, and verified the backup")
    else:
        print_note(saved)
        print_note(f"warning: the backup is unchecked: {out.why_unchecked}. Check it with `oarlock snapshot inspect`")


@app.command("inspect", cls=OutputCommand)
def inspect(
    file: Annotated[str, typer.Argument(help="Backup or etcd snapshot to read, or '-' for stdin.", show_default=False)],
    prefix: Annotated[str, typer.Option(help="Count and hash only the keys with this prefix.")] = "",
    output: OutputOption = Output.TEXT,
) -> None:
    """Verify a backup and show what it contains.

    The command reads the whole backup and checks it against its digests. It also prints a content hash. That hash
    depends only on the keys and values, so a cluster that is restored from this backup reports the same hash.

    For an etcd snapshot, the command checks that Oarlock can import the snapshot. This check needs temporary space in
    TMPDIR. The command also warns if etcd's users and roles cannot be imported.

    Examples:

      oarlock snapshot inspect backup.snapshot

      gunzip -c backup.snapshot.gz | oarlock snapshot inspect - --json
    """
    with open_backup(file, argument_text(prefix, "--prefix")) as backup:
        report = backup.report
    written = datetime.fromtimestamp(report.written_ms // 1000, UTC) if report.written_ms else None
    facts: dict[str, object] = {
        "machine": report.machine,
        "class_version": report.head.class_version or None,
        "cluster_version": report.position.cluster_version,
        "last_write_at": written.isoformat().replace("+00:00", "Z") if written else None,
        "revision": report.head.revision,
        "keys": report.content.keys,
        "access_rights": report.access.on,
        "size_bytes": backup.size,
        "sha256": backup.sha256,
        "content_hash": report.content.content_hash,
    }
    if backup.etcd is not None:
        summary = backup.etcd.summary
        facts = {"format": "etcd", **facts, **summary._asdict(), "etcd_version": summary.etcd_version or None}
        facts |= {"users": backup.etcd.users, "roles": backup.etcd.roles}
    if output is Output.JSON:
        print_result(json.dumps(facts, indent=2))
        return
    rows = []
    for name, fact in facts.items():
        if fact is not None:
            text = {True: "on", False: "off"}[fact] if isinstance(fact, bool) else str(fact)
            rows.append((name.replace("_", " "), text))
    print_result(table(rows))
    if backup.etcd is not None and backup.etcd.users:
        print_note("to keep etcd's users, roles and passwords, restore with --keep-tokens")
    elif backup.etcd is not None and report.access.on:
        print_note(
            "the data was exported from an Oarlock cluster that had authentication enabled, but the file has no tokens;"
            " after the restore, run `oarlock auth enable` and create the tokens again, or run `oarlock auth disable`"
        )


app.command("export", cls=OutputCommand)(export)


@app.command("salvage", cls=OutputCommand)
def salvage(
    source: Annotated[
        Path,
        typer.Argument(
            help="Data directory of a stopped member, or a damaged backup.", exists=True, show_default=False
        ),
    ],
    file: Annotated[Path, typer.Argument(help="Backup file to create.", show_default=False)],
    output: OutputOption = Output.TEXT,
) -> None:
    """Write a backup of everything that is readable in damaged data, and list what is lost or uncertain.

    Use this command only if no member and no backup is intact. It does not change the source. The backup has the
    current keys or rows, but no history. Its directory needs free space for three times the size of the data.

    Examples:

      oarlock snapshot salvage /var/lib/oarlock salvaged.snapshot
    """
    from oarlock.cli.backup.salvage import (
        salvage_backup,  # Importing the state machine modules takes a third of a second.
    )

    if str(file) == "-" or file.exists():
        raise CommandError(f"{file} cannot be used: name a file that does not exist yet", USAGE)
    if not (file.parent.is_dir() and os.access(file.parent, os.W_OK)):
        raise CommandError(f"{file} cannot be created: {file.parent} is not a writable directory", USAGE)
    report, salvaged_losses, origin = salvage_backup(source, file)
    lost = list(salvaged_losses)
    if output is Output.JSON:
        losses = [{"kind": kind, **json_field("name", name)} for kind, name in lost]
        print_result(
            json.dumps({"keys": report.content.keys, "revision": report.head.revision, "lost": losses}, indent=2)
        )
    elif lost:
        print_result("\n".join(f"{kind}\t{text_field(name)}" for kind, name in lost))
    print_note(
        f"saved {plural(report.content.keys, 'key')} from {origin} to {file}, and verified the backup;"
        f" losses: {len(lost)}"
    )


def _check_client_port(url: str, response: httpx.Response) -> None:
    """Raises WrongEndpoint unless the response comes from a client port."""
    if response.status_code == 401 and problem_of(response)["code"] == "unauthorized":
        text = f"{url} is a member's peer URL: give it with --peer, and the cluster token with --token-file"
        raise WrongEndpoint(text, reason="wrong_url")
    check_port(url, response)


def _fetch(
    client: httpx.Client, urls: list[str], path: str, out: CheckedDownload, check: Callable[[str, httpx.Response], None]
) -> tuple[int, str]:
    """Downloads a snapshot to `out` from the first member that serves it. Returns the size and the log index.

    Raises CallError. The callback `check` is called with the response, and must raise an error if the URL points to the
    wrong port.
    """
    for number, url in enumerate(urls):
        has_next = number + 1 < len(urls)
        try:
            timeout = _download_timeout(client, f"{url}{path.partition('/snapshot')[0]}/status")
            with client.stream("GET", url + path, timeout=timeout) as response:
                if response.status_code != 200:
                    response.read()
                    if response.status_code in TEMPORARY and has_next:
                        continue
                check(url, response)
                if response.status_code != 200:
                    raise call_error(response, write=False, url=url)
                return _receive(response, out), response.headers.get("oarlock-snapshot-index", "")
        except (httpx.ConnectError, httpx.ConnectTimeout) as e:
            error = connect_failed(url, e)
            if not has_next or isinstance(error, WrongEndpoint):
                raise error from None
        except httpx.HTTPError as e:
            if not has_next:  # `_receive` handles errors after the first byte, so nothing has been written yet.
                raise no_response(url, e) from None
    raise AssertionError("the attempt with the last URL always returns or raises")


def _download_timeout(client: httpx.Client, status_url: str) -> httpx.Timeout:
    """Returns a timeout that lets the member copy its state before the first byte. Raises httpx.HTTPError."""
    try:
        state_bytes = int(client.get(status_url).json()["state_bytes"])
    except ValueError, LookupError, TypeError:  # The download will report the error.
        state_bytes = 0
    return httpx.Timeout(copy_seconds(state_bytes), connect=client.timeout.connect)


def _receive(response: httpx.Response, out: CheckedDownload) -> int:
    """Writes the response body to `out` and returns its size. Raises CommandError if it is incomplete or damaged."""
    digest = hashlib.sha256()
    size = 0
    try:
        for chunk in response.iter_bytes():
            out.write(chunk)
            digest.update(chunk)
            size += len(chunk)
    except httpx.HTTPError as e:
        reason = f"the snapshot is incomplete because the download was interrupted: {str(e) or type(e).__name__}"
        raise CommandError(reason, reason="no_answer") from None
    expected_digest = response.headers.get("repr-digest", "").removeprefix("sha-256=:").removesuffix(":")
    if base64.b64encode(digest.digest()).decode() != expected_digest:
        reason = (
            "the snapshot does not match its digest, so it was damaged in transit or on the member's disk: try again,"
            " or give only the endpoint of another member"
        )
        raise CommandError(reason, problem={"retryable": True})
    return size
