"""Finds problems in a certificate that loads without an error, but that clients or other members would reject.

The module runs an in-memory handshake, in which OpenSSL itself decides whether a chain is trusted. The result is
therefore the same as on a real connection.
"""

import contextlib
import datetime
import ssl
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from oarlock.tls.ca import is_signed_by_any
from oarlock.tls.contexts import (
    TlsFiles,
    TlsPem,
    build_credentials,
    certificate_infos,
    client_context,
    load_pair,
    matches_host,
    parse_certificates,
    server_context,
)
from oarlock.tls.pem import TlsError

EXPIRED: Final = "expired"
SELF_RENEWED: Final = "self-renewed"
"""A kind of problem: a self-signed certificate was renewed with the same key, but the CA file was not updated."""

_NO_CHECK_TIME: Final = 0x200000  # X509_V_FLAG_NO_CHECK_TIME, for which `ssl` has no name
_HAS_EXPIRED: Final = 10  # X509_V_ERR_CERT_HAS_EXPIRED
_SELF_SIGNED: Final = 18  # X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT
_INVALID_PURPOSE: Final = 26  # X509_V_ERR_INVALID_PURPOSE
_HANDSHAKE_ROUNDS: Final = 4


class Hosts(NamedTuple):
    """The hosts in a member's peer URL and client URL, which its certificate must cover.

    A host is None if its port does not use TLS. If a host is an empty string, it is not compared with the
    certificate's names.
    """

    peer: str | None
    client: str | None


def certificate_problems(files: TlsFiles, pem: TlsPem, hosts: Hosts) -> dict[str, str]:
    """Returns a message for each problem, keyed by the kind of problem.

    A caller can compare the keys with those of an earlier result to find the new problems.
    """
    certificate = parse_certificates(pem.certificate)[0]
    subject, now = f"the certificate in {files.certificate}", datetime.datetime.now(datetime.UTC)
    problems = {}
    if certificate.not_valid_after_utc <= now:
        problems[EXPIRED] = f"{subject} expired at {certificate.not_valid_after_utc:%Y-%m-%d %H:%M:%S} UTC; renew it"
    elif certificate.not_valid_before_utc > now:
        start = f"{certificate.not_valid_before_utc:%Y-%m-%d %H:%M:%S} UTC"
        problems["early"] = f"{subject} is not yet valid: it starts at {start}; wait, or check this host's clock"
    dates_valid = not problems
    missing = missing_usages(pem.certificate)
    if "serverAuth" in missing:
        problems["server usage"] = f"{subject} lacks the extended key usage serverAuth; issue it with that usage"
    if "clientAuth" in missing and hosts.peer is not None:
        problems["client usage"] = (
            f"{subject} lacks the extended key usage clientAuth, which members need to connect to each other;"
            " issue it with both serverAuth and clientAuth"
        )
    problems |= _name_problems(subject, certificate, certificate_infos(pem.certificate)[0].names, hosts)
    if "serverAuth" in missing:
        return problems
    if error := _handshake_error(pem, check_dates=False):
        problems |= _trust_problem(files, pem, error)
    elif dates_valid and (error := _handshake_error(pem)):
        expired = isinstance(error, ssl.SSLCertVerificationError) and error.verify_code == _HAS_EXPIRED
        state = "has expired" if expired else "is not yet valid"
        problems[EXPIRED if expired else "early"] = (
            f"the CA in {files.authority}, or an intermediate certificate in {files.certificate}, {state}; replace it"
        )
    elif hosts.peer is not None and not missing and (error := _handshake_error(pem, check_dates=False, as_client=True)):
        problems["client usage"] = (
            f"members that trust {files.authority} reject {subject} as a client certificate ({_reason(error)});"
            " the certificate and its CAs must allow clientAuth"
        )
    return problems


def check_client_ca(file: Path, authorities: bytes, files: TlsFiles, pem: TlsPem) -> None:
    """Raises TlsError if the client CAs in `file` would also accept the certificate of a member."""
    if overlaps(authorities, pem.certificate + pem.authority):
        raise TlsError(
            f"the client CA in {file} would accept the members' certificates as client certificates: a certificate"
            f" in {files.certificate} or {files.authority} is signed by that CA or shares its key; use a separate CA"
            " for clients"
        )


def overlaps(client_authorities: bytes, certificates: bytes) -> bool:
    """Returns True if a client CA has signed one of `certificates`, or has the same key as one of them."""
    keys = [certificate.public_key() for certificate in parse_certificates(client_authorities)]
    return any(
        certificate.public_key() in keys or is_signed_by_any(certificate.public_bytes(Encoding.PEM), client_authorities)
        for certificate in (parse_certificates(certificates) if certificates else ())
    )


def client_ca_problems(file: Path, authorities: bytes, kind: str = "client CA") -> dict[str, str]:
    """Returns a message if every client CA has expired or is not yet valid.

    As in the function `certificate_problems`, the message is keyed by the kind of problem.
    """
    now = datetime.datetime.now(datetime.UTC)
    if any(
        certificate.not_valid_before_utc <= now < certificate.not_valid_after_utc
        for certificate in parse_certificates(authorities)
    ):
        return {}
    return {kind: f"every {kind} in {file} has expired or is not yet valid; replace the file"}


@lru_cache(maxsize=1024)
def chain_rejection(pem: TlsPem, *, as_client: bool) -> str:
    """Returns the reason why members would fail to load or verify this certificate chain, or an empty string.

    The validity periods of the certificates are not checked.
    """
    try:
        build_credentials(TlsFiles(Path("tls.crt"), Path("tls.key"), Path("ca.crt")), pem)
    except TlsError as e:
        return str(e)
    error = _handshake_error(pem, check_dates=False, as_client=as_client)
    return _reason(error) if error else ""


def missing_usages(certificate: bytes) -> list[str]:
    """Checks whether the first certificate in the PEM allows serverAuth and clientAuth. Returns the missing usages.

    If the certificate has no extendedKeyUsage extension at all, both usages are allowed.
    """
    try:
        allowed = parse_certificates(certificate)[0].extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return []
    needed = {"serverAuth": ExtendedKeyUsageOID.SERVER_AUTH, "clientAuth": ExtendedKeyUsageOID.CLIENT_AUTH}
    return [name for name, usage in needed.items() if usage not in allowed]


def _trust_problem(files: TlsFiles, pem: TlsPem, error: ssl.SSLError) -> dict[str, str]:
    failed = f"the certificate in {files.certificate} cannot be verified with the CAs in {files.authority}"
    failed += f" ({_reason(error)})"
    code = getattr(error, "verify_code", None)
    if code == _INVALID_PURPOSE:
        return {
            "trust": f"{failed}; the certificate must allow the key usage digitalSignature, and its CAs must allow"
            " serverAuth"
        }
    if code == _SELF_SIGNED:
        renewed = False
        with contextlib.suppress(ValueError):
            renewed = is_signed_by_any(pem.certificate, pem.authority)
        return {SELF_RENEWED if renewed else "trust": f"{failed}; add the certificate itself to the CA file"}
    remedy = (
        "the CA file must contain the certificate's CA, and the certificate file must contain any intermediate"
        " certificates"
    )
    return {"trust": f"{failed}; {remedy}"}


def _name_problems(subject: str, certificate: x509.Certificate, names: tuple[str, ...], hosts: Hosts) -> dict[str, str]:
    """Returns a message for each host that the certificate does not cover.

    If the certificate has no subjectAltName, clients match the host against its common name. Members never use the
    common name.
    """
    common = tuple(
        str(attribute.value) for attribute in certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    )
    coverage = f"is for {', '.join(names)}" if names else "has no subjectAltName"
    if short := [name for name in names if name.startswith("*.") and name.count(".") < 2]:
        coverage += f" (OpenSSL ignores {short[0]}, because a wildcard needs two labels after it)"
    return {
        option: f"{subject} {coverage}, but the host of {option} is {host}; add {host} to its subjectAltName"
        for option, host, accepted in (
            ("--peer-url", hosts.peer, names),
            ("--client-url", hosts.client, names or common),
        )
        if host and not matches_host(tuple(name for name in accepted if name not in short), host)
    }


def _handshake_error(pem: TlsPem, *, check_dates: bool = True, as_client: bool = False) -> ssl.SSLError | None:
    """Runs an in-memory handshake, and returns its error or None.

    The certificate is verified as a server certificate. With `as_client`, it is also verified as a client certificate.
    """
    client, server = client_context(pem.authority), server_context(pem.authority if as_client else None)
    client.check_hostname = False
    for context in (client, server):
        load_pair(context, pem.certificate, pem.key)
        if not check_dates:
            context.verify_flags |= _NO_CHECK_TIME
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(to_client, to_server), server.wrap_bio(to_server, to_client, server_side=True)
    try:
        for end in ends * _HANDSHAKE_ROUNDS:
            with contextlib.suppress(ssl.SSLWantReadError):
                end.do_handshake()
    except ssl.SSLError as e:
        return e
    return None


def _reason(error: ssl.SSLError) -> str:
    return error.verify_message if isinstance(error, ssl.SSLCertVerificationError) else error.reason or str(error)
