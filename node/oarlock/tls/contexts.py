"""Builds TLS contexts from certificate files, and reads the names and expiry dates of certificates
(docs/run/security.md#tls).

Invariants:

* New contexts are built when the files change. Established connections are not affected.
* Every context is built here, and verifies certificates in the same way on every version of Python.
* An error names the file, and includes the certificate's names and expiry date where they are relevant.
"""

import contextlib
import datetime
import errno
import hashlib
import ipaddress
import os
import ssl
import threading
from collections.abc import Iterator, Mapping
from enum import StrEnum
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from oarlock.tls import pem as pem_files
from oarlock.tls.client_names import mark_token_cas
from oarlock.tls.pem import TlsError

if TYPE_CHECKING:
    from cryptography import x509

CA_VARIABLE: Final = "OARLOCK_CA_FILE"
CERT_VARIABLE: Final = "OARLOCK_CERT_FILE"
KEY_VARIABLE: Final = "OARLOCK_KEY_FILE"
TLS_1_2: Final = ssl.TLSVersion.TLSv1_2
CIPHERS: Final = "ECDHE+AESGCM:ECDHE+CHACHA20:DHE+AESGCM"
"""The ciphers that are allowed with TLS 1.2.

Without this list, some builds of Python would enable every cipher that OpenSSL supports. TLS 1.3 needs no list, because
all of its ciphers are secure.
"""

NOT_TLS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "UNKNOWN_PROTOCOL", "PACKET_LENGTH_TOO_LONG")
"""The error reasons that different versions of OpenSSL report when the server responds without TLS."""
REMEDIES = {
    **dict.fromkeys((9, 10), "Renew the certificate or its CA, or check this host's clock"),
    **dict.fromkeys((62, 64), "Use one of the certificate's names in the URL, or add the URL's host to subjectAltName"),
    26: "The member needs a certificate that allows the usage serverAuth",
}
"""Advice for errors about a certificate's dates, names and key usages, keyed by OpenSSL's verification code.

Using a different CA file would not fix these errors.
"""

MAYBE_REJECTED: Final = (
    "If the client presents a certificate, check that it is valid and comes from the member's --tls-client-ca;"
    " the member logs a rejected certificate as handshake_failed"
)
"""Advice for a TLS connection that closes without a response. With TLS 1.3, the client learns of a rejected certificate
only after it has sent its request, and it does not learn the reason."""


class Mode(StrEnum):
    """The TLS mode of a port."""

    OFF = "off"
    PERMISSIVE = "permissive"  # The port also accepts plain HTTP. This is for migrating clients or members to TLS.
    REQUIRED = "required"


class TlsFiles(NamedTuple):
    """The paths of a member's PEM files. `authority` contains one or more CAs that sign member certificates."""

    certificate: Path
    key: Path
    authority: Path


class TlsPem(NamedTuple):
    """The content of the three files in `TlsFiles`, as the functions in `pem` return it."""

    certificate: bytes
    key: bytes
    authority: bytes

    def __repr__(self) -> str:
        return "TlsPem(...)"  # The key must not appear in a log or a traceback.


class CertificateInfo(NamedTuple):
    """The subject alternative names, expiry date and fingerprint of a certificate."""

    names: tuple[str, ...]
    until: datetime.datetime
    id: str  # A prefix of the certificate's SHA-256.

    def __str__(self) -> str:
        return f"for {', '.join(self.names) or 'no name'}, valid until {self.until:%Y-%m-%d %H:%M} UTC"


class ClientCa(NamedTuple):
    """The CAs that sign client certificates, as PEM, and a server context that trusts those CAs."""

    authorities: bytes  # The content of --tls-client-ca, which is empty without that option.
    context: ssl.SSLContext
    token_authorities: bytes = b""  # The certificates in --tls-token-ca, without the rest of that file.

    @property
    def trusted(self) -> bytes:
        return self.authorities + self.token_authorities


class Credentials(NamedTuple):
    """The TLS contexts and certificate details that were built from a member's certificate, key and CA files."""

    client_port: ssl.SSLContext  # The server context of the client port.
    metrics_port: ssl.SSLContext  # The server context of the metrics port, which does not offer HTTP/2.
    peer_port: ssl.SSLContext  # The server context for other members, which present a client certificate.
    peer_client: ssl.SSLContext  # The client context for connections to other members.
    certificate: CertificateInfo
    authorities: tuple[str, ...]  # The IDs of the trusted CA certificates.
    problems: tuple[str, ...] = ()  # The reasons why clients or members would reject the certificate (checks.py).
    client_ca: ClientCa | None = None


def read_pem(files: TlsFiles) -> TlsPem:
    """Reads the certificate, key and CA files. Each file is read only once.

    The function never blocks on a pipe or prompts for a password. Raises TlsError.
    """
    certificate, key, authority = map(pem_files.read, files)
    return TlsPem(
        pem_files.certificates(certificate, files.certificate),
        pem_files.private_key(key, files.key),
        pem_files.certificates(authority, files.authority),
    )


def build_credentials(files: TlsFiles, pem: TlsPem) -> Credentials:
    """Builds the contexts from `pem`. `files` only provides the file names for error messages. Raises TlsError."""
    certificate = _first_certificate_info(pem.certificate, files.certificate)
    with _explain_load_errors(files.authority):
        peer_port, peer_client = server_context(pem.authority), client_context(pem.authority)
    client_port, metrics_port = client_port_context(), server_context()
    peer_client.set_ciphers(CIPHERS)
    for context in (client_port, metrics_port, peer_port, peer_client):
        try:
            load_pair(context, pem.certificate, pem.key)
        except OSError as e:
            raise TlsError(_explain_pair_error(files, pem, e)) from None
    # `get_ca_certs` omits a certificate without CA:TRUE, such as a self-signed one, although OpenSSL trusts it.
    trusted = peer_port.get_ca_certs(binary_form=True)
    trusted += (ssl.PEM_cert_to_DER_cert(text.decode()) for text in split_certificates(pem.authority))
    authority_ids = tuple(sorted({*map(certificate_id, trusted)}))
    return Credentials(client_port, metrics_port, peer_port, peer_client, certificate, authority_ids)


def build_client_ca(file: Path, authorities: bytes, pem: TlsPem) -> ClientCa:
    """Builds a client port context that trusts the CAs in `authorities`, which were read from `file`. Raises TlsError.

    The new context starts with an empty TLS session cache. A client therefore cannot skip verification by resuming a
    session that was verified with the previous CAs.
    """
    _first_certificate_info(authorities, file)
    with _explain_load_errors(file):
        context = client_port_context(authorities)
        load_pair(context, pem.certificate, pem.key)
    # A client could otherwise renew its session ticket indefinitely, without ever presenting its certificate again.
    context.options |= ssl.OP_NO_TICKET
    context.num_tickets = 0
    return ClientCa(authorities, context)


def add_token_ca(client_ca: ClientCa | None, file: Path, authorities: bytes, pem: TlsPem) -> ClientCa:
    """Builds a client port context that trusts both `client_ca` and the token CAs from `file`. Raises TlsError."""
    from cryptography import x509

    others = client_ca.authorities if client_ca is not None else b""
    _first_certificate_info(authorities, file)
    context = build_client_ca(file, others + authorities, pem).context
    parsed, loaded = set(parse_certificates(authorities)), server_context(authorities).get_ca_certs()
    constraint = x509.BasicConstraints(ca=True, path_length=0)
    if len(loaded) != len(parsed) or not all(constraint in (e.value for e in ca.extensions) for ca in parsed):
        raise TlsError(
            f"every certificate in {file} must be a CA that cannot issue intermediate CAs; create the token CA with"
            " the extension basicConstraints=critical,CA:TRUE,pathlen:0"
        )
    mark_token_cas(context, loaded)
    return ClientCa(others, context, b"".join(split_certificates(authorities)))  # The status publishes them.


def server_context(authorities: bytes | None = None) -> ssl.SSLContext:
    """Returns a server context. Raises OSError.

    `authorities` is a result of `pem.certificates`. If it is given, the context verifies client certificates
    against those CAs, but does not require a client to send a certificate.
    """
    context = _configure_context(ssl.create_default_context(ssl.Purpose.CLIENT_AUTH))
    context.set_ciphers(CIPHERS)
    if authorities is not None:
        context.verify_mode = ssl.CERT_OPTIONAL
        context.load_verify_locations(cadata=authorities.decode())
    return context


def client_port_context(authorities: bytes | None = None) -> ssl.SSLContext:
    """Returns a server context that also offers HTTP/2 through ALPN, which gRPC clients require. Raises OSError.

    HTTP/2 comes first, because a proxy that offers both protocols may need the connection for gRPC.
    """
    context = server_context(authorities)
    context.set_alpn_protocols(["h2", "http/1.1"])
    return context


def client_context(authorities: bytes) -> ssl.SSLContext:
    """Returns a context that trusts only `authorities`, which is a result of `pem.certificates`. Raises OSError."""
    context = _configure_context(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    context.load_verify_locations(cadata=authorities.decode())
    return context


def load_pair(context: ssl.SSLContext, certificate: bytes, key: bytes) -> None:
    """Loads a certificate chain and its key from PEM, without prompting for a password. Raises OSError."""
    with _pipe_with(certificate) as certificate_path, _pipe_with(key) as key_path:
        context.load_cert_chain(certificate_path, key_path, password=b"")


@contextlib.contextmanager
def _pipe_with(data: bytes) -> Iterator[str]:
    """Yields a path from which `data` can be read once. Raises OSError.

    `ssl` loads a key only from a path. A pipe keeps the key off the disk, and works on a read-only file system.
    """
    reading, writing = os.pipe()
    with open(reading, "rb"):
        with open(writing, "wb", buffering=0) as writer:
            os.set_blocking(writing, False)
            if (written := writer.write(data)) != len(data):
                raise OSError(errno.EFBIG, f"one of the files is larger than {written} bytes")
        yield f"/dev/fd/{reading}"


class _OnDemandTrust(ssl.SSLContext):
    """A client context that can add CAs before each connection."""

    def wrap_bio(self, *arguments: Any, **keywords: Any) -> ssl.SSLObject:
        self._load_authorities()
        return super().wrap_bio(*arguments, **keywords)

    def wrap_socket(self, *arguments: Any, **keywords: Any) -> ssl.SSLSocket:
        self._load_authorities()
        return super().wrap_socket(*arguments, **keywords)

    def _load_authorities(self) -> None:
        raise NotImplementedError


class _SystemTrust(_OnDemandTrust):
    """Loads the system's CAs for the first connection. That takes up to 50 ms, which plain HTTP should not cost."""

    _lock = threading.Lock()
    _loaded = False

    def _load_authorities(self) -> None:
        with self._lock:
            if not self._loaded:
                self.load_default_certs()
                self._loaded = True


class ReloadingTrust(_OnDemandTrust):
    """A client context that checks its CA file for changes before each connection.

    A long-running program therefore picks up a new CA without a restart. CAs are only ever added: the context keeps
    trusting a CA that has been removed from the file.
    """

    file: Path
    loaded_version: object = None

    def _load_authorities(self) -> None:
        with contextlib.suppress(OSError, TlsError):  # The file may be half written; the next connection tries again.
            version = _file_version(self.file)
            if version != self.loaded_version:
                self.load_verify_locations(cadata=pem_files.certificates(pem_files.read(self.file), self.file).decode())
                self.loaded_version = version


def client_context_from_file(authority: Path | None) -> ssl.SSLContext:
    """Returns a client context that trusts the CAs in the file `authority`. Raises TlsError.

    If `authority` is None, the context trusts the system's CAs.
    """
    if authority is None:
        system = _SystemTrust(ssl.PROTOCOL_TLS_CLIENT)
        if key_log := os.environ.get("SSLKEYLOGFILE"):  # as in `ssl.create_default_context`
            system.keylog_filename = key_log
        return _configure_context(system)
    context = ReloadingTrust(ssl.PROTOCOL_TLS_CLIENT)
    with _explain_load_errors(authority):
        context.file, context.loaded_version = authority.absolute(), _file_version(authority)
        authorities = pem_files.certificates(pem_files.read(authority, allow_pipe=True), authority)
        context.load_verify_locations(cadata=authorities.decode())
    return _configure_context(context)


def default_client_context(ca_file: str | None = None) -> ssl.SSLContext:
    """Returns a client context that trusts the CAs in `ca_file`, which defaults to the value of OARLOCK_CA_FILE.

    If no file is named, the context trusts the system's CAs. Raises TlsError.
    """
    file = os.environ.get(CA_VARIABLE, "") if ca_file is None else ca_file
    return client_context_from_file(Path(file) if file else None)


def _first_certificate_info(pem: bytes, path: Path) -> CertificateInfo:
    try:
        return certificate_infos(pem)[0]
    except ValueError as e:
        raise TlsError(f"{path} contains a certificate that is damaged or not valid X.509: {e}") from None


def certificate_id(der: bytes) -> str:
    return hashlib.sha256(der).hexdigest()[:16]


def parse_certificates(pem: bytes) -> list[x509.Certificate]:
    """Parses all certificates in `pem`. Raises ValueError if there are none or if any is damaged."""
    from cryptography import x509  # This import takes 0.1 s, so programs that do not use TLS skip it.

    try:
        certificates = x509.load_pem_x509_certificates(pem)
        for certificate in certificates:
            certificate.extensions  # noqa: B018  # Extensions are parsed lazily, so this detects damage early.
    except (x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType) as e:
        raise ValueError(str(e)) from None
    return certificates


@lru_cache(maxsize=4096)
def split_certificates(pem: bytes) -> tuple[bytes, ...]:
    """Returns each certificate in `pem` as PEM of its own, or an empty tuple if `pem` cannot be parsed."""
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    try:
        return tuple(certificate.public_bytes(Encoding.PEM) for certificate in x509.load_pem_x509_certificates(pem))
    except ValueError, x509.InvalidVersion:
        return ()


@lru_cache(maxsize=4096)
def certificate_infos(pem: bytes) -> tuple[CertificateInfo, ...]:
    """Returns the details of each certificate in `pem`. Raises ValueError if there are none or if any is damaged."""
    return tuple(map(_certificate_info, parse_certificates(pem)))


def _certificate_info(certificate: x509.Certificate) -> CertificateInfo:
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    expires_at, fingerprint = certificate.not_valid_after_utc, certificate_id(certificate.public_bytes(Encoding.DER))
    try:
        alternative_names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return CertificateInfo((), expires_at, fingerprint)
    names = [
        *alternative_names.get_values_for_type(x509.DNSName),
        *map(str, alternative_names.get_values_for_type(x509.IPAddress)),
    ]
    return CertificateInfo(tuple(names), expires_at, fingerprint)


def peer_names(peer_certificate: Mapping[str, Any]) -> tuple[str, ...]:
    """Returns the DNS names and IP addresses in a result of `getpeercert`."""
    return tuple(
        str(ipaddress.ip_address(name)) if kind == "IP Address" else name.lower()
        for kind, name in peer_certificate.get("subjectAltName", ())
        if kind in ("DNS", "IP Address")
    )


def matches_host(names: tuple[str, ...], host: str) -> bool:
    """Returns True if one of the names matches the host. A wildcard matches only the first label (RFC 6125)."""
    host, names = host.lower(), tuple(name.lower() for name in names)
    with contextlib.suppress(ValueError):
        return str(ipaddress.ip_address(host)) in names
    first, dot, rest = host.partition(".")
    return host in names or (bool(first and dot) and f"*.{rest}" in names)


def _configure_context(context: ssl.SSLContext) -> ssl.SSLContext:
    """Sets the options whose defaults differ between versions of Python.

    Since Python 3.13, the default is strict verification. That mode rejects a CA made by a plain `openssl req -x509`,
    because such a CA has no key usage extension. Strict verification is therefore turned off. Signatures, dates, names
    and usages are still verified.
    """
    context.minimum_version = TLS_1_2
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # A trusted CA may be an intermediate, without its root.
    return context


@contextlib.contextmanager
def _explain_load_errors(authority: Path) -> Iterator[None]:
    try:
        yield
    except ssl.SSLError:
        raise TlsError(f"{authority} contains a certificate that is damaged or not valid X.509") from None
    except OSError as e:
        raise TlsError(f"{authority} cannot be read: {e.strerror}") from None


def _file_version(path: Path) -> object:
    status = path.stat()
    return status.st_ino, status.st_mtime_ns, status.st_ctime_ns, status.st_size


def _explain_pair_error(files: TlsFiles, pem: TlsPem, error: OSError) -> str:
    """Finds out why OpenSSL could not load the files. OpenSSL's own error rarely says which file is at fault."""
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    certificate, *others = parse_certificates(pem.certificate)
    try:
        expected = certificate.public_key()
    except ValueError, UnsupportedAlgorithm:
        return f"{files.certificate} contains a certificate that is damaged or has an unsupported type of key"
    try:
        key = load_pem_private_key(pem.key, None, unsafe_skip_rsa_key_validation=True)  # It is only compared.
    except ValueError, TypeError, UnsupportedAlgorithm:
        return f"{files.key} contains a private key that is damaged, incomplete or of an unsupported type"
    if key.public_key() != expected:
        order = "; the member's own certificate must be the first in that file" if others else ""
        return f"the key in {files.key} does not belong to the certificate in {files.certificate}{order}"
    reason = error.reason if isinstance(error, ssl.SSLError) else error.strerror
    if reason in ("EE_KEY_TOO_SMALL", "CA_KEY_TOO_SMALL", "CA_MD_TOO_WEAK"):
        weak = "is signed with a weak hash" if reason == "CA_MD_TOO_WEAK" else "has a key that is too small"
        return f"a certificate in {files.certificate} {weak}; use SHA-256, and an EC key or RSA with 2048 bits or more"
    return f"OpenSSL cannot load {files.certificate} with {files.key}: {reason or error}"
