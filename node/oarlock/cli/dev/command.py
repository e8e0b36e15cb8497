"""Implements `oarlock dev`, which runs a cluster from one terminal, by default on the loopback interface.

The members are real processes with real data directories. They are set up with the same commands and API calls that an
administrator would use, so the cluster behaves as it does in production. The members always exit when this command
exits, even if the command is killed.
"""

import contextlib
import ipaddress
import os
import shlex
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import typer

from oarlock.base.system import take_notify_socket
from oarlock.cli.dev import hints
from oarlock.cli.dev.formation import form_cluster
from oarlock.cli.dev.inspection import Inspection, Inspector
from oarlock.cli.dev.members import HOST, POLL_SECONDS, ListenHost, Members
from oarlock.cli.dev.monitor import Monitor
from oarlock.cli.dev.probe_messages import LoadedClass
from oarlock.cli.dev.reloading import Reloader
from oarlock.cli.keep_revisions import KEEP_REVISIONS_VARIABLE, KeepRevisions, parse_keep_revisions
from oarlock.cli.output import USAGE, CommandError, fail, print_note
from oarlock.errors import CallError
from oarlock.runtime.settings import DEFAULT_KEEP_REVISIONS
from oarlock.tls import CA_VARIABLE, TlsFiles

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


def dev(
    members: Annotated[int, typer.Option("--members", "-m", min=1, max=9, help="Number of members to run.")] = 3,
    directory: Annotated[
        Path | None,
        typer.Option(
            "--dir",
            "-d",
            metavar="DIR",
            help="Directory for data and logs. To resume the cluster later, give the same directory again, with"
            " any --port.",
            show_default="a temporary directory",
        ),
    ] = None,
    port: Annotated[
        int,
        typer.Option(
            "--port",
            "-P",
            min=1,
            max=65_000,
            help="Client port of the first member. Its peer port and metrics port are the next two port numbers. The"
            " ports of each additional member are 10 higher than those of the previous member. The web console uses"
            " this port plus 9, or any free port if that port is taken.",
        ),
    ] = 2379,
    host: Annotated[
        str,
        typer.Option(
            metavar="IP",
            help="Address of the web console, the client ports and the metrics ports. Anyone who can reach it can"
            " change the data and kill the members. In a container, use 0.0.0.0, and publish the ports with the same"
            " numbers on 127.0.0.1.",
        ),
    ] = HOST,
    machine: Annotated[
        str | None,
        typer.Option(
            envvar="OARLOCK_MACHINE",
            help="Run your own state machine, given as MODULE:CLASS or FILE.py:CLASS.",
            show_default="the key-value store",
        ),
    ] = None,
    reload: Annotated[
        bool,
        typer.Option(
            "--reload",
            help="Restart the members when you edit the source file of the --machine class, or a project module that"
            " it imports. Without --dir, the data is discarded if you change the class's schema but do not increase"
            " its version.",
        ),
    ] = False,
    tls: Annotated[bool, typer.Option("--tls", help="Enable TLS with automatically generated certificates.")] = False,
    keep_revisions: KeepRevisions = str(DEFAULT_KEEP_REVISIONS),
) -> None:
    """Run a local development cluster and show its state until you press Ctrl-C.

    The command prints the URL of a web console, in which you can kill, pause and restart the members.

    Examples:

      oarlock dev

      oarlock dev --members 5 --dir ./data

      oarlock dev --tls

      oarlock dev --machine bank.py:Bank --reload
    """
    try:
        if reload and machine is None:
            raise CommandError("--reload works only with your own state machine: add --machine", USAGE)
        parse_keep_revisions(keep_revisions)
        listen_host = _listen_host(host)
        take_notify_socket()  # The start of one member is not the start of this command.
        os.environ[KEEP_REVISIONS_VARIABLE] = keep_revisions  # The members inherit the environment.
        inspector = Inspector(machine) if machine is not None else None
        first = _first_inspection(inspector) if inspector is not None else None
        with _cluster_directory(directory) as home:
            certificates = _certificates(home, listen_host.reachable) if tls else None
            cluster = Members(home, members, port, machine, certificates, temporary=directory is None, host=listen_host)
            monitor = Monitor(cluster)
            reloader = Reloader(cluster, monitor, inspector, first) if reload and inspector and first else None
            _run(cluster, monitor, reloader, first.loaded if first is not None else None)
    except CallError as e:
        fail(e)
    except OSError as e:
        fail(CommandError(f"the cluster cannot run: {e}", reason="file_error"))


def _listen_host(text: str) -> ListenHost:
    """Parses --host, and warns if other hosts may be able to connect. Raises CommandError."""
    try:
        address = ipaddress.ip_address(HOST if text == "localhost" else text)
    except ValueError:
        raise CommandError(f"--host takes an IP address without a port, such as 0.0.0.0, not {text!r}", USAGE) from None
    if not address.is_loopback:
        print_note(
            f"warning: the cluster listens on {address}. Unless you enable authentication, anyone who can connect can"
            " change its data and kill its members. In a container, publish its ports only on loopback and with the"
            " same numbers, as in -p 127.0.0.1:PORT:PORT"
        )
    return ListenHost(str(address))


@contextlib.contextmanager
def _cluster_directory(directory: Path | None) -> Iterator[Path]:
    if directory is None:
        home = Path(tempfile.mkdtemp(prefix="oarlock-dev-"))
        try:
            yield home
        finally:
            shutil.rmtree(home, ignore_errors=True)
        return
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as e:
        raise CommandError(f"the directory {directory} cannot be created: {e.strerror}") from None
    yield directory.resolve()


def _certificates(home: Path, address: str) -> TlsFiles:
    """Returns the certificates from a previous run, or generates new ones. Also makes this process trust their CA."""
    directory = home / ("tls" if address == HOST else f"tls-{address}")  # The certificate must name the address.
    files = TlsFiles(directory / "members.pem", directory / "members.key", directory / "ca.pem")
    if not all(file.exists() for file in files):
        from oarlock.cli.dev.ca import DevCa

        directory.mkdir(mode=0o700, exist_ok=True)
        files = DevCa(directory, datetime.now(UTC)).issue("members", list(dict.fromkeys((HOST, "localhost", address))))
    os.environ[CA_VARIABLE] = str(files.authority)
    return files


def _first_inspection(inspector: Inspector) -> Inspection:
    """Loads the state machine class before any member starts. Raises CommandError if the class is invalid."""
    inspection = inspector.inspect()
    for line in inspection.output:
        print_note(line)
    if inspection.loaded is None:
        raise CommandError(inspection.error, USAGE)
    if inspection.error:
        print_note(f"warning: {inspection.error}")
    return inspection


def _run(members: Members, monitor: Monitor, reloader: Reloader | None, loaded: LoadedClass | None) -> None:
    stopping = False

    def on_signal(number: int, frame: object) -> None:
        """Starts the shutdown on the first signal. Ignores later signals, so that the members can stop cleanly."""
        nonlocal stopping
        if not stopping:
            stopping = True
            raise KeyboardInterrupt

    # The other commands must not pay for importing a web server.
    from oarlock.cli.dev.playground.actions import Actions
    from oarlock.cli.dev.playground.server import serving

    for number in STOP_SIGNALS:
        signal.signal(number, on_signal)
    try:
        form_cluster(members)
        actions = Actions(members)
        with serving(members, actions, lambda: loaded if reloader is None else reloader.running_class) as console_url:
            _print_introduction(members, loaded, console_url)
            while not stopping:
                monitor.poll()
                if reloader is not None:
                    reloader.poll()
                actions.perform_next(POLL_SECONDS)
    except KeyboardInterrupt:
        pass
    finally:
        stopping = True
        if any(process.running for process in members.processes):
            typer.echo("stopping")
        members.stop(members.processes)


def _print_introduction(members: Members, loaded: LoadedClass | None, console_url: str) -> None:
    first, last = members.processes[0], members.processes[-1]
    typer.echo("")
    typer.echo(f"  Web console: {console_url}")
    typer.echo("")
    for p in members.processes:
        pid = p.child.pid if p.child is not None else 0
        others = f"peers :{p.client_port + 1}  metrics :{p.client_port + 2}"
        typer.echo(f"  {p.name}  pid {pid:<8} clients {p.client_url}  {others}")
    typer.echo(f"  data and logs in {members.home}")
    typer.echo("")
    typer.echo("Try:")
    if first.tls is not None:
        ca = shlex.quote(str(first.tls.authority))
        typer.echo(f"  export CURL_CA_BUNDLE={ca} OARLOCK_CA_FILE={ca} OARLOCK_ENDPOINTS={first.client_url}")
    urls = first.client_url, last.client_url
    for line in hints.store_hints(*urls) if loaded is None else hints.machine_hints(*urls, loaded.examples):
        typer.echo(f"  {line}")
    typer.echo(f"  curl {first.client_url}/v1/cluster          # or {first.client_url}/docs in a browser")
    program = "oarlock" if shutil.which("oarlock") else Path(sys.executable).with_name("oarlock")
    enable = [str(program), "auth", "enable", "--token-file", str(members.token_file), "--peer", first.peer_url]
    typer.echo(f"  {shlex.join(enable)}   # require client tokens")
    typer.echo("  kill -9 PID                                  # kill the leader to see an election here")
    if first is not last:
        typer.echo("  #   then write through the URL of a member that is still running")
    typer.echo("")
    typer.echo("Elections are shown below. Press Ctrl-C to stop the cluster.")
