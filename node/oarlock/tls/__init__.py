"""Certificates and TLS contexts for the member, the client and the operator (docs/guides/tls.md).

* `pem` reads PEM files, and `contexts` builds TLS contexts from their content.
* `ca` issues certificates, and `checks` finds the reasons why a certificate would be rejected. These two modules are
  not imported here, because they load `cryptography`, which would slow down the start of every command.
"""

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
    certificate_infos,
    certificate_name,
    client_ca_of,
    client_context,
    credentials_of,
    id_of,
    is_for,
    load_pair,
    loaded,
    names_of,
    read_credentials,
    read_pem,
    read_shown,
    trusted,
    trusting,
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
    "certificate_infos",
    "certificate_name",
    "client_ca_of",
    "client_context",
    "credentials_of",
    "id_of",
    "is_for",
    "load_pair",
    "loaded",
    "names_of",
    "read_credentials",
    "read_pem",
    "read_shown",
    "trusted",
    "trusting",
]
