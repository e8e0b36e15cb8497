"""Builds the TLS context of a client, which presents a client certificate if one is configured.

* Only connections to a client port use this context. A peer port would reject the client's certificate, because it
  accepts only certificates from the members' CA.
* When the certificate or key file changes, both files are loaded into a new context, because other threads may be using
  the existing context.
"""

from __future__ import annotations

import contextlib
import os
import ssl
from pathlib import Path
from typing import Any

from oarlock.tls import CA_VARIABLE, CERT_VARIABLE, KEY_VARIABLE, TlsError, default_client_context, pem


def tls_context(ca_file: str | None, cert_file: str | None, key_file: str | None) -> ssl.SSLContext:
    """Returns a client's TLS context. If an argument is None, its value comes from an environment variable.

    Without a key file, the certificate file must also contain the key. Raises TlsError.
    """
    if cert_file is None:
        cert_file = os.environ.get(CERT_VARIABLE, "")
        key_file = os.environ.get(KEY_VARIABLE, "") if key_file is None else key_file
    if not cert_file:
        if key_file:
            raise TlsError(f"the key file {key_file} was given without a certificate; also give the certificate file")
        return default_client_context(ca_file)
    ca_file = os.environ.get(CA_VARIABLE, "") if ca_file is None else ca_file
    context = _ReloadingCertificate(ssl.PROTOCOL_TLS_CLIENT)
    context.ca_file = ca_file and os.path.abspath(ca_file)
    context.files = Path(cert_file).absolute(), Path(key_file or cert_file).absolute()
    context.load()
    return context


class _ReloadingCertificate(ssl.SSLContext):
    """Reads the certificate and the key before each connection, so that a renewed certificate needs no restart."""

    ca_file: str
    files: tuple[Path, Path]
    current: ssl.SSLContext
    content: tuple[bytes, ...] = ()

    def wrap_bio(self, *arguments: Any, **named: Any) -> ssl.SSLObject:
        return self._latest().wrap_bio(*arguments, **named)

    def wrap_socket(self, *arguments: Any, **named: Any) -> ssl.SSLSocket:
        return self._latest().wrap_socket(*arguments, **named)

    def load(self) -> None:
        """Builds a new TLS context in `current` if the certificate or key file has changed. Raises TlsError."""
        content = tuple(map(pem.read, self.files))
        if content == self.content:
            return
        certificate, key = self.files
        pem.certificates(content[0], certificate)  # These checks name the file, which OpenSSL's errors do not.
        pem.private_key(content[1], key)
        if self.content and self.ca_file and not os.path.isfile(self.ca_file):
            return  # The CA came from a pipe, which cannot be read again.
        context = default_client_context(self.ca_file)
        try:
            context.load_cert_chain(certificate, key, password=b"")
        except OSError as error:
            if getattr(error, "reason", None) in ("KEY_VALUES_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
                raise TlsError(f"the key in {key} does not belong to the certificate in {certificate}") from None
            raise TlsError(f"OpenSSL cannot load {certificate} with {key}: {error}") from None
        self.current, self.content = context, content

    def _latest(self) -> ssl.SSLContext:
        with contextlib.suppress(TlsError):  # The files may be half written; the next connection tries again.
            self.load()
        return self.current
