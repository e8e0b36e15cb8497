"""Certificates and TLS contexts for the member, the client and the operator (docs/guides/tls.md).

* `pem` reads PEM files, and `contexts` builds TLS contexts from their content.
* `ca` issues certificates, and `checks` finds the reasons why a certificate would be rejected. These two modules are
  not imported here, because they load `cryptography`, which would slow down the start of every command.
"""

from oarlock.tls.client_names import certificate_name
from oarlock.tls.contexts import (
    CA_VARIABLE,
    CERT_VARIABLE,
    KEY_VARIABLE,
    MAYBE_REJECTED,
    NOT_TLS,
    REMEDIES,
    CertificateInfo,
    ClientCa,
    Credentials,
    Mode,
    TlsFiles,
    TlsPem,
    build_client_ca,
    build_credentials,
    certificate_id,
    certificate_infos,
    client_context,
    client_context_from_file,
    default_client_context,
    load_pair,
    matches_host,
    parse_certificates,
    peer_names,
    read_pem,
)
from oarlock.tls.pem import TlsError

__all__ = [
    "CA_VARIABLE",
    "CERT_VARIABLE",
    "KEY_VARIABLE",
    "MAYBE_REJECTED",
    "NOT_TLS",
    "REMEDIES",
    "CertificateInfo",
    "ClientCa",
    "Credentials",
    "Mode",
    "TlsError",
    "TlsFiles",
    "TlsPem",
    "build_client_ca",
    "build_credentials",
    "certificate_id",
    "certificate_infos",
    "certificate_name",
    "client_context",
    "client_context_from_file",
    "default_client_context",
    "load_pair",
    "matches_host",
    "parse_certificates",
    "peer_names",
    "read_pem",
]
