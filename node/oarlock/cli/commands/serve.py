"""Implements `oarlock serve`, which runs one member in this process.

* On SIGTERM or SIGINT, the member transfers leadership, flushes its log and closes its ports within 25 seconds.
* If a write to the log fails, the process exits immediately and acknowledges nothing more. See safety rule 5 (disk
  failures and full disks).
"""

from __future__ import annotations

import asyncio
import dataclasses
import gc
import os
import re
import signal
import socket
import sys
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated
from urllib.parse import urlsplit

import typer

from oarlock import stdio
from oarlock.api.http.limits import Limits
from oarlock.cli.inputs import argument_text, ip_argument
from oarlock.cli.keep_revisions import KeepRevisions, parse_keep_revisions
from oarlock.cli.output import USAGE, CommandError, fail
from oarlock.cli.process.cert_reload import CertificateReloader
from oarlock.cli.process.log_setup import LogFormat, LogLevel, configure
from oarlock.cli.process.machine_loader import load_machine, suspend_frozen, watch_commands
from oarlock.cli.process.memory_limit import memory_limit_bytes
from oarlock.cli.process.preflight import check_addresses, check_directory, share_files, start_threads
from oarlock.cli.process.token_reload import read_tokens, reload_tokens
from oarlock.cluster_scope import check_scope
from oarlock.request_limits import CEILING_REQUEST_BYTES, CEILING_TXN_OPERATIONS
from oarlock.runtime.settings import MIN_HISTORY_SECONDS, NodeSettings, RetainSnapshots
from oarlock.runtime.sharing.memory import MIN_BUDGET_BYTES, budget_for
from oarlock.tls import Credentials, Mode, TlsError, TlsFiles
from oarlock.wire.admin_models import NODE_ID

if TYPE_CHECKING:
    from oarlock.machine.interface import StateMachine

NAME = re.compile(r"[a-z0-9]([-a-z0-9.]{0,98}[a-z0-9])?")
URL = re.compile(r"https?://[^/?#\s]+")
WILDCARDS = ("", "0.0.0.0", "::")

FATAL_EXIT = 70
STOP_SECONDS = 20.0

# The options take their defaults from these two objects.
SETTINGS = NodeSettings(name="", data_dir=Path(), peer_url="", client_url="", token="")
LIMITS = Limits()


@dataclass(frozen=True, slots=True)
class ListenAddress:
    host: str
    port: int

    @classmethod
    def parse(cls, text: str, option: str) -> ListenAddress:
        """Parses `host:port` or `[v6]:port`. `:port` and `*:port` mean all addresses. Raises CommandError."""
        host, colon, port = text.strip().rpartition(":")
        if not colon or "/" in host or not re.fullmatch("[0-9]{1,5}", port) or int(port) > 65535:
            raise CommandError(f"{option} takes HOST:PORT, not {text!r}", USAGE)
        try:
            host.encode("idna")  # The DNS resolver applies this encoding too, so it would fail on the same names.
        except UnicodeError:
            raise CommandError(f"{option} takes HOST:PORT, and {host!r} is not a valid host name", USAGE) from None
        return cls("" if host == "*" else host.removeprefix("[").removesuffix("]"), int(port))

    def url(self, mode: Mode) -> str:
        """Returns the default URL to advertise for this address. A wildcard address is replaced by the host name."""
        host = socket.gethostname() if self.host in WILDCARDS else self.host
        scheme = "https" if mode is Mode.REQUIRED else "http"
        return f"{scheme}://[{host}]:{self.port}" if ":" in host else f"{scheme}://{host}:{self.port}"


def serve(
    data_dir: Annotated[
        Path,
        typer.Option(
            envvar="OARLOCK_DATA_DIR", help="Data directory of this member. It is created if it does not exist."
        ),
    ],
    cluster_token_file: Annotated[
        Path,
        typer.Option(
            envvar="OARLOCK_CLUSTER_TOKEN_FILE",
            help="File that contains the cluster token. All members must use the same token.",
        ),
    ],
    accept_token_file: Annotated[
        list[Path] | None,
        typer.Option(
            envvar="OARLOCK_ACCEPT_TOKEN_FILE",
            help="File with an additional cluster token to accept during a token rotation. The file may be absent. "
            "Repeatable; in the environment variable, separate paths with colons.",
        ),
    ] = None,
    machine: Annotated[
        str | None,
        typer.Option(
            envvar="OARLOCK_MACHINE",
            help="Run your own state machine, given as MODULE:CLASS or FILE.py:CLASS.",
            show_default="the key-value store",
        ),
    ] = None,
    skip: Annotated[
        list[int] | None,
        typer.Option(
            envvar="OARLOCK_SKIP",
            min=1,
            help="Skip a stuck command of a custom state machine. Give the log index that the"
            " command_stuck event reports, and pass the same value to all members. This option applies only to log"
            " entries in the format of release 0.2.0. Repeatable.",
        ),
    ] = None,
    command_timeout: Annotated[
        float,
        typer.Option(
            envvar="OARLOCK_COMMAND_TIMEOUT",
            min=1,
            max=86400,
            help="Seconds after which the leader aborts a state machine command. Migrations have no time limit.",
        ),
    ] = SETTINGS.command_timeout_seconds,
    query_timeout: Annotated[
        float,
        typer.Option(
            envvar="OARLOCK_QUERY_TIMEOUT",
            min=1,
            max=86400,
            help="Seconds after which the member aborts a state machine query. The state file can grow while a query "
            "runs.",
        ),
    ] = SETTINGS.query_timeout_seconds,
    name: Annotated[
        str | None,
        typer.Option(
            envvar="OARLOCK_NAME",
            help="Name of this member. It must stay the same across restarts.",
            show_default="the host name",
        ),
    ] = None,
    listen_client: Annotated[
        str,
        typer.Option(
            envvar="OARLOCK_LISTEN_CLIENT",
            help="Address of the client port, as HOST:PORT. Use :PORT to listen on all addresses.",
        ),
    ] = "127.0.0.1:2379",
    listen_peer: Annotated[
        str,
        typer.Option(
            envvar="OARLOCK_LISTEN_PEER",
            help="Address of the peer port, as HOST:PORT. It serves the other members and the admin API.",
        ),
    ] = "127.0.0.1:2380",
    listen_ops: Annotated[
        str,
        typer.Option(
            envvar="OARLOCK_LISTEN_OPS",
            help="Address of the metrics port, as HOST:PORT. It serves metrics and health probes.",
        ),
    ] = "127.0.0.1:2381",
    client_url: Annotated[
        str | None,
        typer.Option(
            envvar="OARLOCK_CLIENT_URL",
            help="URL at which clients reach this member.",
            show_default="derived from --listen-client",
        ),
    ] = None,
    peer_url: Annotated[
        str | None,
        typer.Option(
            envvar="OARLOCK_PEER_URL",
            help="URL at which the other members reach this member.",
            show_default="derived from --listen-peer",
        ),
    ] = None,
    advertise_ip: Annotated[
        str,
        typer.Option(
            envvar="OARLOCK_ADVERTISE_IP",
            help="IP address of this member. Peers try this address before they resolve the host name in --peer-url.",
        ),
    ] = "",
    peers: Annotated[
        str,
        typer.Option(
            envvar="OARLOCK_PEERS",
            help="Additional peer URLs, separated by commas. If another member has moved and does not respond at its"
            " configured URL, this member looks for it at these URLs.",
        ),
    ] = "",
    scope: Annotated[
        str,
        typer.Option(
            envvar="OARLOCK_SCOPE",
            help="Name of this installation (its scope), such as production. All members must use the same scope. If a"
            " member's data directory was written under a different scope, the member is treated as a copy and does not"
            " contact other members.",
            show_default="none; the Kubernetes operator sets NAMESPACE/NAME",
        ),
    ] = "",
    pod_uid: Annotated[
        str,
        typer.Option(
            envvar="OARLOCK_POD_UID", help="UID of the member's Pod, which the admin API reports to the operator."
        ),
    ] = "",
    election_timeout_ms: Annotated[
        int,
        typer.Option(
            envvar="OARLOCK_ELECTION_TIMEOUT_MS",
            min=50,
            max=60_000,
            help="Election timeout T in milliseconds. A follower starts an election if it receives nothing from the"
            " leader for a random time between T and 2T.",
        ),
    ] = round(1000 * SETTINGS.election_timeout_seconds),
    heartbeat_ms: Annotated[
        int,
        typer.Option(
            envvar="OARLOCK_HEARTBEAT_MS",
            min=10,
            max=10_000,
            help="Heartbeat interval in milliseconds. It must be at most a third of the election timeout.",
        ),
    ] = round(1000 * SETTINGS.heartbeat_seconds),
    snapshot_entries: Annotated[
        int, typer.Option(envvar="OARLOCK_SNAPSHOT_ENTRIES", min=1, help="Take a snapshot after this many log entries.")
    ] = SETTINGS.snapshot_entries,
    snapshot_wal_mib: Annotated[
        int,
        typer.Option(
            envvar="OARLOCK_SNAPSHOT_WAL_MIB",
            min=1,
            help="Take a snapshot when the log has grown by this many MiB. The threshold rises to a quarter of the"
            " last snapshot's size if that is larger.",
        ),
    ] = SETTINGS.snapshot_wal_bytes >> 20,
    log_tail_mib: Annotated[
        int,
        typer.Option(
            envvar="OARLOCK_LOG_TAIL_MIB",
            min=0,
            help="Keep the last ten minutes of the log on disk, up to this many MiB, so that a member that was away"
            " can catch up without a snapshot. With 0, such a member receives a snapshot where possible.",
        ),
    ] = SETTINGS.log_tail_bytes >> 20,
    retain_snapshots: Annotated[
        RetainSnapshots,
        typer.Option(
            envvar="OARLOCK_RETAIN_SNAPSHOTS",
            help="Whether to keep two snapshots, from which the member can repair its state without a peer. With"
            " 'auto', it keeps them if it is the only voter or its state is small (up to 256 to 384 MiB). Otherwise, it"
            " takes a snapshot only when a peer or a client needs one. Below cluster version 5, it always keeps them.",
        ),
    ] = SETTINGS.retain_snapshots,
    keep_revisions: KeepRevisions = str(SETTINGS.keep_revisions),
    keep_history_seconds: Annotated[
        int,
        typer.Option(
            envvar="OARLOCK_KEEP_HISTORY_SECONDS",
            min=MIN_HISTORY_SECONDS,
            max=1_000_000_000,
            help="Keep all history of this many seconds, regardless of --keep-revisions. Only the last five minutes"
            " are kept if a member's disk is too small.",
        ),
    ] = SETTINGS.keep_history_seconds,
    max_request_bytes: Annotated[
        int,
        typer.Option(
            envvar="OARLOCK_MAX_REQUEST_BYTES",
            min=LIMITS.max_body_bytes,
            max=CEILING_REQUEST_BYTES,
            help="Maximum size in bytes of a request to the key-value store. It can be at most an eighth of"
            " --request-memory-mib.",
        ),
    ] = LIMITS.max_body_bytes,
    max_txn_ops: Annotated[
        int,
        typer.Option(
            envvar="OARLOCK_MAX_TXN_OPS",
            min=LIMITS.max_txn_operations,
            max=CEILING_TXN_OPERATIONS,
            help="Maximum number of operations, and of comparisons, in a transaction.",
        ),
    ] = LIMITS.max_txn_operations,
    watch_progress_ms: Annotated[
        int,
        typer.Option(
            envvar="OARLOCK_WATCH_PROGRESS_MS",
            min=100,
            max=3_600_000,
            help="Interval in milliseconds between progress notifications on an idle etcd watch. Only watches that"
            " set progress_notify receive these notifications.",
        ),
    ] = round(1000 * SETTINGS.watch_progress_seconds),
    console: Annotated[
        bool,
        typer.Option(envvar="OARLOCK_CONSOLE", help="Serve the web console at /console on the client port."),
    ] = SETTINGS.console,
    max_connections: Annotated[
        int,
        typer.Option(
            envvar="OARLOCK_MAX_CONNECTIONS",
            min=16,
            help="Maximum number of connections per port. A low open file limit reduces this number. At the limit,"
            " the member makes space for a new connection by closing the connection that has been idle longest. If no"
            " connection is idle, the new connection gets status 503.",
        ),
    ] = LIMITS.max_connections,
    idle_timeout_ms: Annotated[
        int,
        typer.Option(
            envvar="OARLOCK_IDLE_TIMEOUT_MS",
            min=1000,
            help="Close client connections that have been idle for this many milliseconds. This value must exceed the"
            " idle timeout of any proxy in front of the member.",
        ),
    ] = round(1000 * LIMITS.idle_seconds),
    request_timeout_ms: Annotated[
        int,
        typer.Option(
            envvar="OARLOCK_REQUEST_TIMEOUT_MS",
            min=100,
            help="Timeout for a read or a write in milliseconds, after which the request fails with status 504.",
        ),
    ] = round(1000 * LIMITS.request_seconds),
    drain_timeout_ms: Annotated[
        int,
        typer.Option(
            envvar="OARLOCK_DRAIN_TIMEOUT_MS",
            min=100,
            help="Time in milliseconds that requests in progress have to finish when the member stops or is removed.",
        ),
    ] = round(1000 * LIMITS.drain_seconds),
    tls_cert: Annotated[
        Path | None,
        typer.Option(
            envvar="OARLOCK_TLS_CERT",
            help="PEM file with this member's certificate. If the file changes, it is reloaded within five seconds.",
        ),
    ] = None,
    tls_key: Annotated[
        Path | None, typer.Option(envvar="OARLOCK_TLS_KEY", help="PEM file with the private key for --tls-cert.")
    ] = None,
    tls_ca: Annotated[
        Path | None,
        typer.Option(envvar="OARLOCK_TLS_CA", help="PEM file with the CAs that sign the members' certificates."),
    ] = None,
    tls_client_ca: Annotated[
        Path | None,
        typer.Option(
            envvar="OARLOCK_TLS_CLIENT_CA",
            help="PEM file with the CAs that sign client certificates. These must not be the members' CAs. While"
            " authentication is disabled, every client must present a certificate. While authentication is enabled, a"
            " certificate can replace a token (see `oarlock token create --certificate`).",
        ),
    ] = None,
    tls_token_ca: Annotated[
        Path | None,
        typer.Option(
            envvar="OARLOCK_TLS_TOKEN_CA",
            help="PEM file with CAs whose client certificates can only replace a token. Unlike --tls-client-ca, this"
            " option neither requires a certificate nor admits a client while authentication is disabled.",
        ),
    ] = None,
    tls_client: Annotated[
        Mode | None,
        typer.Option(
            envvar="OARLOCK_TLS_CLIENT",
            help="TLS mode of the client port. In permissive mode, the port also accepts plain HTTP.",
            show_default="'required' if --tls-cert is given, otherwise 'off'",
        ),
    ] = None,
    tls_peer: Annotated[
        Mode | None,
        typer.Option(
            envvar="OARLOCK_TLS_PEER",
            help="TLS mode of the peer port, which serves the other members and the admin API.",
            show_default="'required' if --tls-cert is given, otherwise 'off'",
        ),
    ] = None,
    tls_ops: Annotated[Mode, typer.Option(envvar="OARLOCK_TLS_OPS", help="TLS mode of the metrics port.")] = Mode.OFF,
    allow_auth_setup: Annotated[
        bool,
        typer.Option(
            "--allow-auth-setup",
            envvar="OARLOCK_ALLOW_AUTH_SETUP",
            help="As in etcd, let any client create users and enable authentication while it is disabled, and let"
            " administrators disable it. Until authentication is enabled, any client can make itself an administrator.",
        ),
    ] = SETTINGS.allow_auth_setup,
    etcd_metrics: Annotated[
        bool,
        typer.Option(
            "--etcd-metrics",
            envvar="OARLOCK_ETCD_METRICS",
            help="Also export metrics under etcd's main metric names, such as etcd_server_has_leader, for use by"
            " existing alerts. The client port then also serves /metrics.",
        ),
    ] = SETTINGS.etcd_metrics,
    hold_cluster_version: Annotated[
        bool,
        typer.Option(
            "--hold-cluster-version",
            envvar="OARLOCK_HOLD_CLUSTER_VERSION",
            help="Keep the active cluster version after an upgrade, so that the members can return to their previous"
            " release. The version rises once no member has this option.",
        ),
    ] = SETTINGS.hold_cluster_version,
    hold_class_version: Annotated[
        bool,
        typer.Option(
            "--hold-class-version",
            envvar="OARLOCK_HOLD_CLASS_VERSION",
            help="Do not activate a new version of the --machine class, so that the members can return to the previous"
            " class. The version is activated once no member has this option.",
        ),
    ] = SETTINGS.hold_class_version,
    request_memory_mib: Annotated[
        int | None,
        typer.Option(
            envvar="OARLOCK_REQUEST_MEMORY_MIB",
            min=MIN_BUDGET_BYTES >> 20,
            max=1 << 20,
            help="Memory that all requests and responses may use together, in MiB. Beyond it, the requests of the"
            " heaviest caller wait or are rejected.",
            show_default="a third of the container's memory limit, or 512 without a limit",
        ),
    ] = None,
    log_format: Annotated[
        LogFormat | None,
        typer.Option(
            envvar="OARLOCK_LOG_FORMAT",
            help="Log format: json for log collectors, or console for human-readable output.",
            show_default="console on a terminal, otherwise json",
        ),
    ] = None,
    log_level: Annotated[
        LogLevel, typer.Option(envvar="OARLOCK_LOG_LEVEL", help="Minimum level of the events that are logged.")
    ] = LogLevel.INFO,
) -> None:
    """Run one member of a cluster.

    With an empty data directory, the member stays Idle until you run `oarlock cluster bootstrap` or
    `oarlock member add`.

    Examples:

      oarlock serve --data-dir /var/lib/oarlock --cluster-token-file /etc/oarlock/token

      oarlock serve --name m2 --data-dir data/m2 --cluster-token-file token
        --listen-client 10.0.0.2:2379 --listen-peer 10.0.0.2:2380 --listen-ops 10.0.0.2:2381
    """
    chosen = log_format or (LogFormat.CONSOLE if sys.stderr.isatty() else LogFormat.JSON)
    try:
        listen = [
            ListenAddress.parse(listen_client, "--listen-client"),
            ListenAddress.parse(listen_peer, "--listen-peer"),
            ListenAddress.parse(listen_ops, "--listen-ops"),
        ]
        own_name = _checked_name(name if name is not None else socket.gethostname().split(".")[0].lower(), data_dir)
        if heartbeat_ms * 3 > election_timeout_ms:
            raise CommandError("--heartbeat-ms must be at most a third of --election-timeout-ms", USAGE)
        modes = _modes(tls_cert, tls_client, tls_peer, tls_ops)
        peer_url = _checked_url(peer_url or listen[1].url(modes[1]), "--peer-url")
        client_url = _checked_url(client_url or listen[0].url(modes[0]), "--client-url")
        certificates = _certificates(
            modes, client_url, peer_url, tls_client_ca, tls_token_ca, tls_cert, tls_key, tls_ca
        )
        token, *further_tokens = read_tokens(cluster_token_file, accept_token_file or [])
        settings = NodeSettings(
            name=own_name,
            data_dir=_checked_directory(data_dir),
            peer_url=peer_url,
            client_url=client_url,
            token=token,
            accepted_tokens=tuple(further_tokens),
            advertise_ip=ip_argument(advertise_ip, "--advertise-ip"),
            election_timeout_seconds=election_timeout_ms / 1000,
            heartbeat_seconds=heartbeat_ms / 1000,
            retain_snapshots=retain_snapshots,
            snapshot_entries=snapshot_entries,
            snapshot_wal_bytes=snapshot_wal_mib << 20,
            log_tail_bytes=log_tail_mib << 20,
            command_timeout_seconds=command_timeout,
            query_timeout_seconds=query_timeout,
            keep_revisions=parse_keep_revisions(keep_revisions),
            keep_history_seconds=keep_history_seconds,
            watch_progress_seconds=watch_progress_ms / 1000,
            allow_auth_setup=allow_auth_setup,
            etcd_metrics=etcd_metrics,
            hold_cluster_version=hold_cluster_version,
            hold_class_version=hold_class_version,
            admission_seconds=request_timeout_ms / 1000 * SETTINGS.admission_seconds / LIMITS.request_seconds,
            request_memory_bytes=_checked_budget(request_memory_mib),
            console=console,
            pod_uid=argument_text(pod_uid, "--pod-uid"),
            scope=_checked_scope(scope),
            further_peers=_further(peers),
        )
        _check_request_limits(max_request_bytes, max_txn_ops, settings.request_memory_bytes, machine)
        runs = load_machine(machine, frozenset(skip or ()))
        configure(chosen, log_level, member=own_name)
        connections = share_files(max_connections)
        check_addresses()
        check_directory(settings.data_dir)
        limits = Limits(
            max_body_bytes=max_request_bytes,
            max_txn_operations=max_txn_ops,
            max_connections=connections.client,
            max_peer_connections=connections.peer,
            max_ops_connections=connections.ops,
            request_seconds=request_timeout_ms / 1000,
            drain_seconds=drain_timeout_ms / 1000,
            idle_seconds=idle_timeout_ms / 1000,
        )
        import uvloop

        watch_commands(runs, data_dir)
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            token_files = cluster_token_file, accept_token_file or []
            code = runner.run(_run(settings, runs, listen, limits, token_files, modes, certificates))
    except CommandError as e:
        fail(e)
    if code:
        raise typer.Exit(code)


def _further(peers: str) -> tuple[str, ...]:
    """Parses the value of --peers. Raises CommandError."""
    if not peers.strip(" ,"):
        return ()
    from oarlock.cli.connections import split_endpoints

    return tuple(split_endpoints([peers]))


async def _run(
    settings: NodeSettings,
    machine: StateMachine,
    listen: list[ListenAddress],
    limits: Limits,
    token_files: tuple[Path, list[Path]],
    modes: list[Mode],
    certificates: CertificateReloader | None,
) -> int:
    from oarlock.api.server import Listeners, Servers, TlsPolicies, bind
    from oarlock.event_logging import log
    from oarlock.peers.client import PeerClient
    from oarlock.runtime.command_thread import ExitingCommandThread
    from oarlock.runtime.freeze_record import FreezeRecord
    from oarlock.runtime.injected_dependencies import Host
    from oarlock.runtime.node import Node
    from oarlock.storage.errors import StorageError
    from oarlock.version import __version__

    gc.freeze()  # Otherwise, the collection after the recovery would scan all modules.
    stopping = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopping.set)
    await start_threads()
    try:
        listeners = Listeners(*[bind(address.host, address.port) for address in listen])
    except OSError as e:
        raise CommandError(str(e)) from None
    freezes = FreezeRecord(settings.data_dir)
    suspend_frozen(machine, freezes.previous())
    host, doors = Host(command_thread=partial(ExitingCommandThread, record=freezes)), TlsPolicies()
    if certificates is not None:
        present = certificates
        host = dataclasses.replace(host, peer_client=lambda tokens: PeerClient(tokens, present.now.peer_client))
        doors = TlsPolicies.of(modes, lambda: present.now)
    try:
        node = await Node.start(settings, machine, _end_process, host)
    except (StorageError, OSError) as e:
        listeners.close()
        raise CommandError(f"the data directory {settings.data_dir} cannot be used: {e}") from None
    if machine.executes_since:
        freezes.open()
    servers = await Servers.start(node, listeners, limits, doors)
    log.info(
        "member_started",
        version=__version__,
        node_id=node.node_id,
        state=node.status().state,
        client_url=settings.client_url,
        peer_url=settings.peer_url,
        election_timeout_ms=round(1000 * settings.election_timeout_seconds),
        heartbeat_ms=round(1000 * settings.heartbeat_seconds),
        request_timeout_ms=round(1000 * limits.request_seconds),
        max_connections=limits.max_connections,
    )
    following = [asyncio.create_task(reload_tokens(node.tokens, *token_files))]
    if certificates is not None:

        def changed(found: Credentials) -> None:
            node.credentials = found
            node.transport.client.set_tls_context(found.peer_client)

        def has_peers() -> bool:
            if (driver := node.driver) is None:
                return bool(node.cluster_id)
            known = driver.core.placed.configuration
            return any(one.id != node.node_id for one in (*known.voters, *known.learners, *known.outgoing))

        node.credentials = certificates.now
        certificates.changed, certificates.has_peers = changed, has_peers
        following.append(asyncio.create_task(certificates.follow()))
    await stopping.wait()
    for task in following:
        task.cancel()
    log.info("member_stopping")
    await node.prepare_stop()
    await servers.close_client_port()
    try:
        async with asyncio.timeout(STOP_SECONDS):
            await node.stop()
    except TimeoutError:
        log.error(
            "stop_timed_out", effect="the process exits without a clean shutdown; acknowledged writes are durable"
        )
        stdio.flush()
        os._exit(1)
    await servers.stop()
    return 0


def _end_process(why: str) -> None:
    """Exits without cleanup, because nothing more may be written or acknowledged. The cause is already logged."""
    stdio.flush()
    os._exit(FATAL_EXIT)


def _modes(cert: Path | None, client: Mode | None, peer: Mode | None, ops: Mode) -> list[Mode]:
    """Returns the TLS modes of the client, peer and metrics ports."""
    usual = Mode.REQUIRED if cert is not None else Mode.OFF
    return [client or usual, peer or usual, ops]


def _certificates(
    modes: list[Mode],
    client_url: str,
    peer_url: str,
    client_ca: Path | None,
    token_ca: Path | None,
    *files: Path | None,
) -> CertificateReloader | None:
    """Loads the TLS files, or returns None if TLS is not configured. Raises CommandError."""
    if (client_ca or token_ca) and modes[0] is Mode.OFF:
        option = "--tls-client-ca" if client_ca else "--tls-token-ca"
        raise CommandError(
            f"{option} requires TLS on the client port: give --tls-cert, --tls-key and --tls-ca, and do not set"
            " --tls-client to off",
            USAGE,
        )
    if all(mode is Mode.OFF for mode in modes) and not any(files):
        return None
    certificate, key, authority = files
    if certificate is None or key is None or authority is None:
        raise CommandError("TLS requires all of --tls-cert, --tls-key and --tls-ca", USAGE)
    try:
        files_used = TlsFiles(certificate, key, authority)
        return CertificateReloader(
            files_used, _tls_host(peer_url, modes[1]), _tls_host(client_url, modes[0]), client_ca, token_ca
        )
    except TlsError as e:
        raise CommandError(str(e), reason="file_error") from None


def _tls_host(url: str, mode: Mode) -> str | None:
    """Returns the host that the certificate must name, or None if the port does not use TLS."""
    if mode is Mode.OFF:
        return None
    try:
        return urlsplit(url).hostname or ""
    except ValueError:
        return ""


def _checked_name(name: str, data_dir: Path) -> str:
    if not NAME.fullmatch(name):
        raise CommandError(
            f"{name!r} is not a valid member name: use up to 100 lowercase letters, digits, '-' and '.', starting and"
            " ending with a letter or a digit, such as m1",
            USAGE,
        )
    if re.fullmatch(NODE_ID, name) and not (data_dir / "identity").exists():
        raise CommandError(f"{name} is a node ID, but --name takes the member's name, {name.rpartition('-')[0]}", USAGE)
    return name


def _checked_budget(request_memory_mib: int | None) -> int:
    limit = memory_limit_bytes()
    if request_memory_mib is None:
        return budget_for(limit)
    if limit is not None and request_memory_mib << 20 >= limit:
        raise CommandError(
            f"--request-memory-mib must be below this process's memory limit of {limit >> 20} MiB;"
            " remove the option to use a third of that limit",
            USAGE,
        )
    return request_memory_mib << 20


def _check_request_limits(request_bytes: int, operations: int, budget_bytes: int, machine: str | None) -> None:
    """Raises CommandError unless the member can serve the largest request that the options allow."""
    if machine and (request_bytes, operations) != (LIMITS.max_body_bytes, LIMITS.max_txn_operations):
        raise CommandError("--max-request-bytes and --max-txn-ops do not apply to --machine; remove them", USAGE)
    needed_bytes = max(8 * request_bytes, (8 << 10) * operations)
    if budget_bytes < needed_bytes:
        raise CommandError(
            f"--max-request-bytes and --max-txn-ops need a memory budget of {-(-needed_bytes >> 20)} MiB, but it is"
            f" {budget_bytes >> 20} MiB; raise --request-memory-mib or the container's memory limit",
            USAGE,
        )


def _checked_scope(scope: str) -> str:
    scope = argument_text(scope, "--scope")
    try:
        check_scope(scope)
    except ValueError as e:
        raise CommandError(f"--scope: {e}", USAGE) from None
    return scope


def _checked_directory(path: Path) -> Path:
    """Returns the path of the data directory, or raises CommandError if LMDB would open a different directory.

    That can happen for a non-ASCII path, because LMDB encodes paths as UTF-8 and Python uses the encoding of the
    locale.
    """
    if argument_text(str(path), "--data-dir") != str(path):
        raise CommandError(f"--data-dir {path} is not ASCII: rename it, or run the member in a UTF-8 locale", USAGE)
    return path


def _checked_url(url: str, option: str) -> str:
    url = argument_text(url, option).rstrip("/")
    if not URL.fullmatch(url):
        raise CommandError(f"{option} takes http://HOST:PORT, not {url!r}", USAGE)
    return url
