"""Models the Pods' certificate files, the TLS handshakes that they permit, and the related status fields."""

import base64
from typing import TYPE_CHECKING, NamedTuple

from cryptography import x509

from oarlock.tls import certificate_infos
from oarlock.tls.ca import KeyPair, key_matches
from oarlock.wire.admin_models import CertificateModel
from oarlock_operator import names
from oarlock_operator.admin_client import MemberError
from oarlock_operator.api.base import Manifest
from oarlock_operator.state.observed import Endpoint
from oarlock_operator.state.tls_stage import TlsStage, stage_of_template

if TYPE_CHECKING:
    from tests.operator.fake.cluster import Sim


class Files(NamedTuple):
    """The certificate files that the kubelet last wrote for one Pod."""

    certificate: bytes
    authorities: bytes
    user_cas: bytes = b""


def files_of(sim: Sim, cluster: str) -> Files | None:
    """Returns the files from the current Secrets, or None if they are invalid and a member would not load them."""
    data = sim.objects.get(("Secret", names.certificate_secret(cluster)), {}).get("data") or {}
    certificate, key, authorities = (base64.b64decode(data.get(one, "")) for one in ("tls.crt", "tls.key", "ca.crt"))
    if not key_matches(KeyPair(certificate, key)) or b"BEGIN CERTIFICATE" not in authorities:
        return None
    users = sim.objects.get(("Secret", names.user_ca_secret(cluster)), {}).get("data") or {}
    return Files(certificate, authorities, base64.b64decode(users.get("user-ca.crt", "")))


def certificate_model(files: Files | None) -> CertificateModel | None:
    if files is None:
        return None
    own, trusted = certificate_infos(files.certificate)[0], [one.id for one in certificate_infos(files.authorities)]
    return CertificateModel(id=own.id, expires_at=own.until.isoformat(), authorities=trusted)


def trusts(authorities: bytes, certificate: bytes) -> bool:
    """Returns whether one of these CAs signed the certificate."""
    shown = x509.load_pem_x509_certificate(certificate)
    return any(
        one.subject == shown.issuer and _signed(one, shown) for one in x509.load_pem_x509_certificates(authorities)
    )


def _signed(authority: x509.Certificate, shown: x509.Certificate) -> bool:
    try:
        shown.verify_directly_issued_by(authority)
    except Exception:
        return False
    return True


def check_handshake(sim: Sim, pod: Manifest, endpoint: Endpoint) -> None:
    """Raises MemberError if the TLS settings keep the operator from connecting to this Pod."""
    stage, files = stage_of_template(pod), sim.certificates.get(pod["metadata"]["uid"])
    if not endpoint.host:
        if stage.scheme == "https":
            raise MemberError("this port speaks TLS alone: use https://", "tls_required", 400)
        return
    if stage is TlsStage.PLAIN or files is None:
        raise MemberError("ConnectError: it speaks plain HTTP")
    if "BEGIN CERTIFICATE" not in endpoint.authorities or not trusts(endpoint.authorities.encode(), files.certificate):
        raise MemberError("ConnectError: certificate verify failed")
    if endpoint.signer is not None and endpoint.signer.certificate.strip() not in files.authorities:
        raise MemberError("ReadError: tlsv1 alert unknown ca")


def connection_error(sim: Sim, one: Manifest, other: Manifest, url: str) -> str:
    """Returns why the member in the Pod `one` cannot connect to `other` at this URL, or an empty string if it can."""
    mine, yours = (sim.certificates.get(pod["metadata"]["uid"]) for pod in (one, other))
    if url.startswith("http:"):
        return "the server requires TLS" if stage_of_template(other).scheme == "https" else ""
    if yours is None:
        return "the server has no certificate"
    if mine is None:
        return "the client has no certificate"
    if not trusts(mine.authorities, yours.certificate):
        return "the client does not trust the server's CA"
    return "" if trusts(yours.authorities, mine.certificate) else "the server does not trust the client's CA"


def has_client_ca(pod: Manifest) -> bool:
    return any(one.startswith("--tls-client-ca=") for one in pod["spec"]["containers"][0]["args"])


def client_authorities(pod: Manifest) -> list[str]:
    return ["0123456789abcdef"] if has_client_ca(pod) else []


def token_ca(sim: Sim, pod: Manifest) -> str:
    container, files = pod["spec"]["containers"][0], sim.certificates.get(pod["metadata"]["uid"])
    is_set = any(variable["name"] == "OARLOCK_TLS_TOKEN_CA" for variable in container["env"])
    return files.user_cas.decode() if is_set and files is not None else ""
