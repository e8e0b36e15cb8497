"""Implements `oarlock archive run`, which copies the log and periodic bases to an archive."""

import asyncio
import os
import signal
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any
from urllib.parse import parse_qsl

import typer

from oarlock.archive.encryption import parse_recipients
from oarlock.archive.errors import ArchiveError, EncryptionRequired
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.base import system
from oarlock.cli.backup.archive_access import ArchiveArgument, open_store
from oarlock.cli.connections import split_endpoints
from oarlock.cli.inputs import argument_text
from oarlock.cli.options import DEFAULT_PEERS, OutputOption, TokenFileOption
from oarlock.cli.output import USAGE, CommandError, Output
from oarlock.cli.process import log_setup
from oarlock.cli.process.token_reload import read_token

if TYPE_CHECKING:
    from oarlock.archive.writing.archiver import Archiver

MIN_SECONDS = 0.05
DAY_SECONDS = 86_400.0
MAX_SECONDS = 50 * 365 * 86_400


def _period(text: str) -> Any:
    return typer.Option(help=text, min=MIN_SECONDS, max=MAX_SECONDS)


def run(
    url: ArchiveArgument,
    token_file: TokenFileOption,
    peer: Annotated[
        list[str],
        typer.Option(
            "--peer",
            "-p",
            envvar="OARLOCK_PEERS",
            help="Peer URLs of all members. Repeat the option, or separate the URLs with commas.",
        ),
    ] = DEFAULT_PEERS,
    interval: Annotated[float, _period("How often new log entries are uploaded.")] = 5.0,
    keep: Annotated[float, _period("How far back every point stays restorable.")] = 7 * DAY_SECONDS,
    base_interval: Annotated[
        float, _period("Longest time between two bases. A shorter time makes restores faster.")
    ] = DAY_SECONDS,
    encrypt_to: Annotated[
        list[str] | None,
        typer.Option(help="Encrypt to this age public key. Repeat the option for several keys.", show_default=False),
    ] = None,
    end_encryption: Annotated[
        bool,
        typer.Option(
            "--end-encryption",
            help="Add unencrypted objects to an archive that has encrypted ones. Without this option or --encrypt-to,"
            " the archiver refuses such an archive.",
        ),
    ] = False,
    owner: Annotated[
        str, typer.Option(help="Name of this installation. An archiver does not use an archive that has another owner.")
    ] = "",
    note: Annotated[str, typer.Option(help="Text to store, unencrypted, with the timeline.")] = "",
    listen: Annotated[str, typer.Option(help="HOST:PORT on which to serve /metrics, /status and /livez.")] = "",
    output: OutputOption = Output.TEXT,
) -> None:
    """Copy every write to an archive, until the process is stopped.

    The archiver never delays the cluster. If the members or the store are unavailable, it logs the problem and keeps
    trying. It needs temporary space in TMPDIR: twice the size of the data, and 1 GiB for outages of the store. The log
    that waits there for its upload outlives a restart.

    Examples:

      oarlock archive run /mnt/archive --token-file token

      oarlock archive run s3://backups/prod --token-file token --keep 30d --listen :2382
    """
    from oarlock.archive.writing.archiver import Archiver
    from oarlock.cli.serve.options import VARIABLES
    from oarlock.cli.serve.unknown_variables import check_archiver_variables

    check_archiver_variables(os.environ.keys(), VARIABLES)
    if end_encryption and encrypt_to:
        raise CommandError("--end-encryption and --encrypt-to cannot be combined: give only one of them", USAGE)
    settings = ArchiverSettings(
        interval_seconds=interval,
        keep_seconds=keep,
        base_seconds=base_interval,
        recipients=tuple(encrypt_to or ()),
        ends_encryption=end_encryption,
        destination=_destination(url),
        owner=argument_text(owner, "--owner").strip(),
        note=argument_text(note, "--note").strip(),
    )
    try:
        parse_recipients(settings.recipients)
    except ArchiveError as error:
        raise CommandError(str(error), USAGE) from None
    token = read_token(token_file)
    current_token = (lambda: read_token(token_file)) if token_file.is_file() else lambda: token  # A pipe is read once.
    archiver = Archiver(open_store(url), split_endpoints(peer), current_token, settings)
    address = _parse_address(listen) if listen else None
    os.umask(os.umask(0) | 0o007)  # An archive contains all data, so other users must not read it.
    log_format = log_setup.LogFormat.JSON if output is Output.JSON else log_setup.LogFormat.CONSOLE
    log_setup.configure(log_format, log_setup.LogLevel.INFO)
    system.return_freed_memory()  # Otherwise, each thread's heap would keep the largest buffers that it has held.
    try:
        asyncio.run(_run_until_signal(archiver, address))
    except EncryptionRequired as error:
        raise CommandError(str(error)) from None
    except OSError as error:
        raise CommandError(error.strerror or str(error)) from None
    if archiver.state.spool_bytes or not archiver.state.is_restorable:
        reason = archiver.state.status().message or "an upload had not finished"
        if archiver.state.spool_bytes or archiver.state.backlog_bytes:
            reason += f". To upload the waiting log, start the archiver again with TMPDIR={tempfile.gettempdir()}"
        raise CommandError(f"the archive does not have the latest writes: {reason}")


def _destination(url: str) -> str:
    """Returns a text that identifies the archive on this host. Parameters other than the endpoint do not affect it."""
    if "://" not in url:
        return os.path.abspath(url)
    location, _, query = url.partition("?")
    endpoints = sorted(value for name, value in os.environ.items() if name.startswith("AWS_ENDPOINT"))
    return " ".join([location.rstrip("/"), dict(parse_qsl(query)).get("endpoint", ""), *endpoints])


async def _run_until_signal(archiver: Archiver, address: tuple[str, int] | None) -> None:
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    async with AsyncExitStack() as stack:
        if address is not None:
            from oarlock.api.server import Servers, bind
            from oarlock.archive.status_server import StatusApp

            stack.push_async_callback((await Servers.start_embedded(StatusApp(archiver.state), bind(*address))).stop)
        await archiver.run(Path(tempfile.gettempdir()), stop)


def _parse_address(text: str) -> tuple[str, int]:
    host, colon, port = text.rpartition(":")
    if not colon or not port.isdecimal() or not 0 < int(port) < 1 << 16:
        raise CommandError(f"--listen {text!r} is not valid: use HOST:PORT, or :PORT for all addresses", USAGE)
    return "" if host == "*" else host.strip("[]"), int(port)
