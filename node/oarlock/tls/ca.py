"""Creates CAs and issues certificates for the Kubernetes operator, for the `oarlock` command and for tests.

The functions take and return PEM. They receive the current time as an argument and do not access any file.
"""

import datetime
import ipaddress
from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from oarlock.tls.contexts import parse_certificates

MAX_COMMON_NAME_BYTES = 64  # RFC 5280
MAX_INTERMEDIATES = 10  # in one chain

_Signer = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


class KeyPair(NamedTuple):
    """A certificate and its private key, both in PEM."""

    certificate: bytes
    key: bytes

    def __repr__(self) -> str:
        return "Pair(...)"  # The key must not appear in a log or a traceback.


@lru_cache(maxsize=4096)
def key_matches(pair: KeyPair) -> bool:
    """Returns True if the key belongs to the certificate. Returns False if either of them cannot be parsed."""
    try:
        certificate = parse_certificates(pair.certificate)[0]
        return certificate.public_key() == serialization.load_pem_private_key(pair.key, None).public_key()
    except ValueError, TypeError, UnsupportedAlgorithm:  # An encrypted key raises TypeError.
        return False


@lru_cache(maxsize=4096)
def can_issue(pair: KeyPair) -> bool:
    """Returns True if `issue` can use this CA, which requires a matching elliptic curve or RSA key."""
    return key_matches(pair) and isinstance(serialization.load_pem_private_key(pair.key, None), _Signer)


def is_signed_by_any(certificate: bytes, authorities: bytes) -> bool:
    """Returns True if the leaf certificate chains to one of the CAs in `authorities`.

    `certificate` contains the leaf certificate, followed by any intermediates.
    """
    return chain_expiry(certificate, authorities) is not None


@lru_cache(maxsize=4096)
def chain_expiry(certificate: bytes, authorities: bytes) -> datetime.datetime | None:
    """Returns the time at which a certificate's chain expires, or None if no chain leads to a CA in `authorities`.

    `certificate` contains the leaf certificate, followed by any intermediates. A chain expires as soon as any of its
    certificates does, including a CA or an intermediate. If there are several chains, the latest expiry time is
    returned. Raises ValueError if a certificate cannot be parsed.
    """
    first, *intermediates = parse_certificates(certificate)
    trusted = parse_certificates(authorities) if authorities else []
    reached, expiries = {first: first.not_valid_after_utc}, []
    for _ in range(min(len(intermediates), MAX_INTERMEDIATES) + 1):
        issuers: dict[x509.Certificate, datetime.datetime] = {}
        for signed, until in reached.items():
            expiries += [min(until, issuer.not_valid_after_utc) for issuer in trusted if _has_signed(issuer, signed)]
            for issuer in intermediates:
                if _has_signed(issuer, signed):
                    expiry = min(until, issuer.not_valid_after_utc)
                    issuers[issuer] = max(expiry, issuers.get(issuer, expiry))
        reached = issuers
    return max(expiries, default=None)


def _has_signed(authority: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(authority)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return True


def new_ca(name: str, now: datetime.datetime, days: float) -> KeyPair:
    """Creates a self-signed CA that may issue leaf certificates, but not intermediate CAs."""
    key, subject = ec.generate_private_key(ec.SECP256R1()), _subject_name(name)
    builder = (
        _certificate_builder(subject, key.public_key(), subject, key.public_key(), now, days)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(signs_certificates=True), critical=True)
    )
    return _sign_certificate(builder, key, key)


def issue(authority: KeyPair, name: str, hosts: Sequence[str], now: datetime.datetime, days: float) -> KeyPair:
    """Issues a member certificate, which is valid for both server and client authentication.

    Without `hosts`, the result is a client certificate, which no server can use.
    """
    issuer = x509.load_pem_x509_certificate(authority.certificate)
    signer = serialization.load_pem_private_key(authority.key, None)
    if not isinstance(signer, _Signer):
        raise ValueError("the CA's private key is neither an elliptic curve key nor an RSA key")
    key = ec.generate_private_key(ec.SECP256R1())
    uses = [*([ExtendedKeyUsageOID.SERVER_AUTH] if hosts else []), ExtendedKeyUsageOID.CLIENT_AUTH]
    builder = (
        _certificate_builder(_subject_name(name), key.public_key(), issuer.subject, signer.public_key(), now, days)
        .add_extension(_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
    )
    if hosts:
        builder = builder.add_extension(x509.SubjectAlternativeName(map(_alternative_name, hosts)), critical=False)
    return _sign_certificate(builder, signer, key)


@lru_cache(maxsize=4096)
def common_name(certificate: bytes) -> str:
    """Returns the certificate's only common name, or an empty string if it has none or cannot be parsed."""
    try:
        (name,) = parse_certificates(certificate)[0].subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    except ValueError:
        return ""
    return str(name.value)


def _certificate_builder(
    subject: x509.Name,
    key: ec.EllipticCurvePublicKey,
    issuer: x509.Name,
    signer: ec.EllipticCurvePublicKey | rsa.RSAPublicKey,
    now: datetime.datetime,
    days: float,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=1))  # This allows for clock skew.
        .not_valid_after(now + datetime.timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer), critical=False)
    )


def _sign_certificate(builder: x509.CertificateBuilder, signer: _Signer, key: ec.EllipticCurvePrivateKey) -> KeyPair:
    encoding, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    certificate = builder.sign(signer, hashes.SHA256()).public_bytes(encoding)
    return KeyPair(certificate, key.private_bytes(encoding, form, serialization.NoEncryption()))


def _subject_name(name: str) -> x509.Name:
    """Returns an X.509 name, truncated if it is too long.

    Truncation can give two CAs the same name, but their key identifiers still distinguish them.
    """
    truncated = name.encode()[:MAX_COMMON_NAME_BYTES].decode(errors="ignore")
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, truncated)])


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    """Returns the key usage extension. By default, Python 3.13 rejects a CA that lacks it."""
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
