"""Makes certificates as other issuers do: with any kind of key, any extensions, and without key identifiers."""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from oarlock.tls.ca import KeyPair


def certificate(
    now: datetime,
    signer: KeyPair | None = None,
    hosts: Sequence[str] = (),
    *,
    ca: str = "",
    is_ca: bool = True,
    days: float = 90,
    key: Any = None,
    encoding: serialization.PrivateFormat = serialization.PrivateFormat.PKCS8,
    extensions: Sequence[x509.ExtensionType] = (),
) -> KeyPair:
    """Returns a CA named `ca`, or a certificate for `hosts` with an empty subject. Without a signer it signs itself."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.OID_COMMON_NAME, ca)] if ca else [])
    issuer = x509.load_pem_x509_certificate(signer.certificate).subject if signer else subject
    signing: Any = serialization.load_pem_private_key(signer.key, None) if signer else key
    dates = now - timedelta(days=1), now + timedelta(days=days)
    made = x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number(), *dates)
    made = made.add_extension(x509.BasicConstraints(bool(ca) and is_ca, None), critical=True)
    if hosts:
        made = made.add_extension(x509.SubjectAlternativeName(map(x509.DNSName, hosts)), critical=True)
    for extension in extensions:
        made = made.add_extension(extension, critical=False)
    signed = made.sign(signing, None if isinstance(signing, ed25519.Ed25519PrivateKey) else hashes.SHA256())
    pem = serialization.Encoding.PEM
    return KeyPair(signed.public_bytes(pem), key.private_bytes(pem, encoding, serialization.NoEncryption()))
