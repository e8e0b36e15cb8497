"""Builds and checks the certificates and TLS contexts of the member, the client and the operator.

A member reads its files with `read_pem`, and passes their content to `build_credentials`. A client uses
`client_context`. When the files change, new contexts are built, and established connections are not affected. `ca`
issues certificates, and `checks` finds the reasons why a certificate would be rejected. These two modules are not
imported here, because they load `cryptography`, which would slow down the start of every command. For the user's view,
see docs/run/security.md#tls.

Invariants:
* An incomplete or damaged certificate raises `TlsError` and is never skipped, because the file may be half written.
* A context from this package verifies certificates in the same way on every version of Python.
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
    split_certificates,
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
    "split_certificates",
]
