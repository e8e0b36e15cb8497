"""Declares the options of `oarlock serve` that must be parsed or checked, and builds a member's configuration.

An option whose value is used as it is, apart from its unit, is declared on its field in `NodeSettings` or `Limits`.
"""

import os
import re
import socket
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from oarlock.api.limits import Limits
from oarlock.base.memory_limit import memory_limit_bytes
from oarlock.cli.connections import split_endpoints, with_scheme
from oarlock.cli.inputs import argument_text, ip_argument
from oarlock.cli.keep_revisions import KEEP_REVISIONS_HELP, parse_keep_revisions
from oarlock.cli.output import USAGE, CommandError
from oarlock.cli.process.log_setup import LogFormat, LogLevel
from oarlock.cli.process.token_reload import read_tokens
from oarlock.cli.serve.cert_reload import CertificateReloader
from oarlock.cli.serve.option_parameters import from_options
from oarlock.cli.serve.unknown_variables import check_variables, unknown_variables
from oarlock.cluster.request_limits import DEFAULT_REQUEST_BYTES, DEFAULT_TXN_OPERATIONS
from oarlock.cluster.scope import check_scope
from oarlock.runtime.memory_sizes import tuning_for
from oarlock.runtime.options import Section, declared_options, option
from oarlock.runtime.settings import DEFAULT_ADMISSION_SECONDS, DEFAULT_KEEP_REVISIONS, NodeSettings
from oarlock.runtime.sharing.memory import MIN_BUDGET_BYTES, budget_for
from oarlock.tls import Mode, TlsError, TlsFiles
from oarlock.wire.admin_models import NODE_ID

NAME = re.compile(r"[a-z0-9]([-a-z0-9.]{0,98}[a-z0-9])?")
URL = re.compile(r"https?://[^/?#\s]+")
WILDCARDS = ("", "0.0.0.0", "::")


@dataclass(frozen=True, slots=True)
class MemberOptions:
    data_dir: Path = option(
        "--data-dir", Section.FILES, "Data directory of this member. It is created if it does not exist."
    )
    cluster_token_file: Path = option(
        "--cluster-token-file",
        Section.FILES,
        "File that contains the cluster token. All members must use the same token.",
    )
    accept_token_file: list[Path] | None = option(
        "--accept-token-file",
        Section.FILES,
        "File with an additional cluster token to accept during a token rotation. The file may be absent. Repeatable;"
        " in the environment variable, separate paths with colons.",
        default=None,
    )
    machine: str | None = option(
        "--machine",
        Section.MACHINE,
        "Run your own state machine, given as MODULE:CLASS or FILE.py:CLASS.",
        default=None,
        show_default="the key-value store",
    )
    skip: list[int] | None = option(
        "--skip",
        Section.MACHINE,
        "Skip a stuck command of a custom state machine. Give the log index that the command_stuck event reports, and"
        " pass the same value to all members. This option applies only to commands that were logged before cluster"
        " version 3. Repeatable.",
        default=None,
        min=1,
    )
    name: str | None = option(
        "--name",
        Section.ADDRESSES,
        "Name of this member. It must stay the same across restarts.",
        default=None,
        show_default="the host name",
    )
    listen_client: str = option(
        "--listen-client",
        Section.ADDRESSES,
        "Address of the client port, as HOST:PORT. Use :PORT to listen on all addresses.",
        default="127.0.0.1:2379",
    )
    listen_peer: str = option(
        "--listen-peer",
        Section.ADDRESSES,
        "Address of the peer port, as HOST:PORT. It serves the other members and the admin API.",
        default="127.0.0.1:2380",
    )
    listen_ops: str = option(
        "--listen-ops",
        Section.ADDRESSES,
        "Address of the metrics port, as HOST:PORT. It serves metrics and health probes.",
        default="127.0.0.1:2381",
    )
    client_url: str | None = option(
        "--client-url",
        Section.ADDRESSES,
        "URL at which clients reach this member.",
        default=None,
        show_default="derived from --listen-client",
    )
    peer_url: str | None = option(
        "--peer-url",
        Section.ADDRESSES,
        "URL at which the other members reach this member.",
        default=None,
        show_default="derived from --listen-peer",
    )
    advertise_ip: str = option(
        "--advertise-ip",
        Section.ADDRESSES,
        "IP address of this member. Peers try this address before they resolve the host name in --peer-url.",
        default="",
    )
    peers: list[str] | None = option(
        "--peers",
        Section.ADDRESSES,
        "Additional peer URLs. Repeat the option, or separate the URLs with commas. If another member has moved and"
        " does not respond at its configured URL, this member looks for it at these URLs.",
        default=None,
    )
    scope: str = option(
        "--scope",
        Section.ADDRESSES,
        "Name of this installation (its scope), such as production. All members must use the same scope. If a"
        " member's data directory was written under a different scope, the member is treated as a copy and does not"
        " contact other members.",
        default="",
        show_default="none; the Kubernetes operator sets NAMESPACE/NAME",
    )
    pod_uid: str = option(
        "--pod-uid",
        Section.ADDRESSES,
        "UID of the member's Pod, which the admin API reports to the operator.",
        default="",
    )
    keep_revisions: str = option(
        "--keep-revisions", Section.HISTORY, KEEP_REVISIONS_HELP, default=str(DEFAULT_KEEP_REVISIONS), metavar="N"
    )
    request_memory_mib: int | None = option(
        "--request-memory-mib",
        Section.PROCESS,
        "Memory that all requests and responses may use together, in MiB. Beyond it, the requests of the heaviest"
        " caller wait or are rejected.",
        default=None,
        min=MIN_BUDGET_BYTES >> 20,
        max=1 << 20,
        show_default="a third of the container's memory limit, or 512 without a limit",
    )
    log_format: LogFormat | None = option(
        "--log-format",
        Section.PROCESS,
        "Log format: json for log collectors, or console for human-readable output.",
        default=None,
        show_default="console on a terminal, otherwise json",
    )
    log_level: LogLevel = option(
        "--log-level", Section.PROCESS, "Minimum level of the events that are logged.", default=LogLevel.INFO
    )


@dataclass(frozen=True, slots=True)
class TlsOptions:
    cert: Path | None = option(
        "--tls-cert",
        Section.TLS,
        "PEM file with this member's certificate. If the file changes, it is reloaded within five seconds.",
        default=None,
    )
    key: Path | None = option("--tls-key", Section.TLS, "PEM file with the private key for --tls-cert.", default=None)
    ca: Path | None = option(
        "--tls-ca", Section.TLS, "PEM file with the CAs that sign the members' certificates.", default=None
    )
    stated_client_ca: Path | None = option(
        "--tls-client-ca",
        Section.TLS,
        "PEM file with the CAs that sign client certificates. These must not be the members' CAs. While"
        " authentication is disabled, every client must present a certificate. While authentication is enabled, a"
        " certificate can replace a token (see `oarlock token create --certificate`). To stop using a client CA, start"
        " once with the value 'off'.",
        default=None,
    )
    token_ca: Path | None = option(
        "--tls-token-ca",
        Section.TLS,
        "PEM file with CAs whose client certificates can only replace a token. Unlike --tls-client-ca, this option"
        " neither requires a certificate nor admits a client while authentication is disabled.",
        default=None,
    )
    client_mode: Mode | None = option(
        "--tls-client",
        Section.TLS,
        "TLS mode of the client port. In permissive mode, the port also accepts plain HTTP.",
        default=None,
        show_default="'required' if --tls-cert is given, otherwise 'off'",
    )
    peer_mode: Mode | None = option(
        "--tls-peer",
        Section.TLS,
        "TLS mode of the peer port, which serves the other members and the admin API.",
        default=None,
        show_default="'required' if --tls-cert is given, otherwise 'off'",
    )
    ops_mode: Mode = option("--tls-ops", Section.TLS, "TLS mode of the metrics port.", default=Mode.OFF)

    @property
    def modes(self) -> list[Mode]:
        """The TLS modes of the client, peer and metrics ports."""
        usual = Mode.REQUIRED if self.cert is not None else Mode.OFF
        return [self.client_mode or usual, self.peer_mode or usual, self.ops_mode]

    @property
    def client_ca(self) -> Path | None:
        return None if self.stated_client_ca == Path(Mode.OFF) else self.stated_client_ca

    @property
    def omitted_ports(self) -> tuple[str, ...]:
        """The ports that serve plain HTTP although no option asks for that."""
        stated = {"client": self.client_mode, "peer": self.peer_mode}
        return tuple(port for port, mode in stated.items() if mode is None and self.cert is None)

    @property
    def omits_client_ca(self) -> bool:
        """Whether the member has no client CA although no option asks for that."""
        return self.stated_client_ca is None and self.client_mode is not Mode.OFF

    def ports_in_use(self, client_url: str, peer_url: str) -> tuple[str, ...]:
        """Returns the ports that require TLS, or that accept it and are advertised with an https URL."""
        return tuple(
            port
            for port, url, mode in zip(("client", "peer"), (client_url, peer_url), self.modes, strict=False)
            if mode is Mode.REQUIRED or (mode is Mode.PERMISSIVE and url.startswith("https:"))
        )

    def load(self, client_url: str, peer_url: str) -> CertificateReloader | None:
        """Loads the TLS files, or returns None if TLS is not configured. Raises CommandError."""
        modes = self.modes
        if (self.client_ca or self.token_ca) and modes[0] is Mode.OFF:
            flag = "--tls-client-ca" if self.client_ca else "--tls-token-ca"
            raise CommandError(
                f"{flag} requires TLS on the client port: give --tls-cert, --tls-key and --tls-ca, and do not set"
                " --tls-client to off",
                USAGE,
            )
        if all(mode is Mode.OFF for mode in modes) and not (self.cert or self.key or self.ca):
            return None
        if self.cert is None or self.key is None or self.ca is None:
            raise CommandError("TLS requires all of --tls-cert, --tls-key and --tls-ca", USAGE)
        hosts = _tls_host(peer_url, modes[1]), _tls_host(client_url, modes[0])
        try:
            return CertificateReloader(TlsFiles(self.cert, self.key, self.ca), *hosts, self.client_ca, self.token_ca)
        except TlsError as e:
            raise CommandError(str(e), reason="file_error") from None


OPTION_GROUPS = (MemberOptions, TlsOptions, NodeSettings, Limits)
VARIABLES = tuple(declared.variable for group in OPTION_GROUPS for _, declared in declared_options(group))


@dataclass(frozen=True, slots=True)
class ListenAddress:
    host: str
    port: int

    @classmethod
    def parse(cls, text: str, flag: str) -> ListenAddress:
        """Parses `host:port` or `[v6]:port`. `:port` and `*:port` mean all addresses. Raises CommandError."""
        host, colon, port = text.strip().rpartition(":")
        if not colon or "/" in host or not re.fullmatch("[0-9]{1,5}", port) or int(port) > 65535:
            raise CommandError(f"{flag} takes HOST:PORT, not {text!r}", USAGE)
        try:
            host.encode("idna")  # The DNS resolver applies this encoding too, so it would fail on the same names.
        except UnicodeError:
            raise CommandError(f"{flag} takes HOST:PORT, and {host!r} is not a valid host name", USAGE) from None
        return cls("" if host == "*" else host.removeprefix("[").removesuffix("]"), int(port))

    def url(self, mode: Mode) -> str:
        """Returns the default URL to advertise for this address. A wildcard address is replaced by the host name."""
        host = socket.gethostname() if self.host in WILDCARDS else self.host
        scheme = "https" if mode is Mode.REQUIRED else "http"
        return f"{scheme}://[{host}]:{self.port}" if ":" in host else f"{scheme}://{host}:{self.port}"


class ServeConfiguration(NamedTuple):
    options: MemberOptions
    settings: NodeSettings
    limits: Limits  # The limits on connections are not yet reduced to the open file limit.
    listen: list[ListenAddress]  # the addresses of the client, peer and metrics ports
    modes: list[Mode]  # the TLS modes of the same ports
    certificates: CertificateReloader | None
    ports_with_omitted_tls: tuple[str, ...]
    omits_client_ca: bool


def read_configuration(values: Mapping[str, Any]) -> ServeConfiguration:
    """Checks the values of all options, and reads the files that they name. Raises CommandError."""
    check_variables(os.environ.keys(), VARIABLES, is_pod=bool(values["pod_uid"]))
    options, tls = from_options(MemberOptions, values), from_options(TlsOptions, values)
    limits, modes = from_options(Limits, values), tls.modes
    listen = [
        ListenAddress.parse(options.listen_client, "--listen-client"),
        ListenAddress.parse(options.listen_peer, "--listen-peer"),
        ListenAddress.parse(options.listen_ops, "--listen-ops"),
    ]
    name = _checked_name(options.name, options.data_dir)
    if values["heartbeat_ms"] * 3 > values["election_timeout_ms"]:
        raise CommandError("--heartbeat-ms must be at most a third of --election-timeout-ms", USAGE)
    peer_url = _checked_url(options.peer_url or listen[1].url(modes[1]), "--peer-url", modes[1])
    client_url = _checked_url(options.client_url or listen[0].url(modes[0]), "--client-url", modes[0])
    certificates = tls.load(client_url, peer_url)
    token, *further_tokens = read_tokens(options.cluster_token_file, options.accept_token_file or [])
    memory_limit = memory_limit_bytes()
    settings = from_options(
        NodeSettings,
        values,
        name=name,
        data_dir=_checked_directory(options.data_dir),
        peer_url=peer_url,
        client_url=client_url,
        token=token,
        accepted_tokens=tuple(further_tokens),
        advertise_ip=ip_argument(options.advertise_ip, "--advertise-ip"),
        keep_revisions=parse_keep_revisions(options.keep_revisions),
        admission_seconds=limits.request_seconds * DEFAULT_ADMISSION_SECONDS / Limits().request_seconds,
        request_memory_bytes=_checked_budget(options.request_memory_mib, memory_limit),
        memory_limit_bytes=memory_limit,
        tuning=tuning_for(memory_limit),
        pod_uid=argument_text(options.pod_uid, "--pod-uid"),
        scope=_checked_scope(options.scope),
        further_peers=_parse_peers(options.peers or [], modes[1]),
        unknown_variables=unknown_variables(os.environ.keys(), VARIABLES),
        tls_ports=None if options.pod_uid else tls.ports_in_use(client_url, peer_url),
        has_client_ca=tls.client_ca is not None,
    )
    _check_request_limits(limits, settings.request_memory_bytes, options.machine)
    return ServeConfiguration(
        options, settings, limits, listen, modes, certificates, tls.omitted_ports, tls.omits_client_ca
    )


def _parse_peers(peers: list[str], mode: Mode) -> tuple[str, ...]:
    """Parses the value of --peers. Raises CommandError."""
    return tuple(split_endpoints(peers, tls=mode is Mode.REQUIRED)) if "".join(peers).strip(" ,") else ()


def _tls_host(url: str, mode: Mode) -> str | None:
    """Returns the host that the certificate must name, or None if the port does not use TLS."""
    if mode is Mode.OFF:
        return None
    try:
        return urlsplit(url).hostname or ""
    except ValueError:
        return ""


def _checked_name(name: str | None, data_dir: Path) -> str:
    if name is None:
        name = socket.gethostname().split(".")[0].lower()
    if not NAME.fullmatch(name):
        raise CommandError(
            f"{name!r} is not a valid member name: use up to 100 lowercase letters, digits, '-' and '.', starting and"
            " ending with a letter or a digit, such as m1",
            USAGE,
        )
    if re.fullmatch(NODE_ID, name) and not (data_dir / "identity").exists():
        raise CommandError(f"{name} is a node ID, but --name takes the member's name, {name.rpartition('-')[0]}", USAGE)
    return name


def _checked_budget(request_memory_mib: int | None, limit: int | None) -> int:
    if request_memory_mib is None:
        return budget_for(limit)
    if limit is not None and request_memory_mib << 20 >= limit:
        raise CommandError(
            f"--request-memory-mib must be below this process's memory limit of {limit >> 20} MiB;"
            " remove the option to use a third of that limit",
            USAGE,
        )
    return request_memory_mib << 20


def _check_request_limits(limits: Limits, budget_bytes: int, machine: str | None) -> None:
    """Raises CommandError unless the member can serve the largest request that the options allow."""
    request_bytes, operations = limits.max_body_bytes, limits.max_txn_operations
    if machine and (request_bytes, operations) != (DEFAULT_REQUEST_BYTES, DEFAULT_TXN_OPERATIONS):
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


def _checked_url(url: str, flag: str, mode: Mode) -> str:
    url = with_scheme(argument_text(url, flag).rstrip("/"), tls=mode is Mode.REQUIRED)
    if not URL.fullmatch(url):
        raise CommandError(f"{flag} takes http://HOST:PORT, not {url!r}", USAGE)
    return url
