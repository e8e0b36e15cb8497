"""Issues certificates as the CAs of many clusters do, without the key identifiers that Python 3.13 requires."""

import datetime
import ipaddress
import ssl
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

DAY = datetime.timedelta(days=1)


def authority(directory: Path, *, host: str = "127.0.0.1", expired: bool = False) -> ssl.SSLContext:
    """Writes a new CA to `ca.crt`, and returns a server context with a certificate from that CA for `host`."""
    directory.mkdir(exist_ok=True)
    issuer, key = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    now = datetime.datetime.now(datetime.UTC)

    def certificate(name: str, public: ec.EllipticCurvePublicKey, until: datetime.datetime) -> x509.CertificateBuilder:
        built = x509.CertificateBuilder().subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)]))
        built = built.issuer_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "kubernetes")]))
        built = built.public_key(public).serial_number(x509.random_serial_number())
        return built.not_valid_before(now - 3 * DAY).not_valid_after(until)

    ca = certificate("kubernetes", issuer.public_key(), now + DAY)
    ca = ca.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    (directory / "ca.crt").write_bytes(ca.sign(issuer, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))

    server = certificate("kube-apiserver", key.public_key(), now - DAY if expired else now + DAY)
    address = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(host))])
    signed = server.add_extension(address, critical=False).sign(issuer, hashes.SHA256())
    encoding, own = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    secret = key.private_bytes(encoding, own, serialization.NoEncryption())
    (directory / "server.pem").write_bytes(secret + signed.public_bytes(encoding))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "server.pem")
    return context
