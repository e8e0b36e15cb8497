"""Reads the name in a client's verified certificate, and determines which kind of CA issued the certificate.

A member can trust two kinds of CAs on its client port. A certificate from `--tls-client-ca` admits its holder while
authentication is disabled. A certificate from `--tls-token-ca` never does: it can only select a certificate token.

* A connection is classified by the context that verified it, so a reload of the CAs cannot change its class.
* A token CA cannot have intermediates, so the issuer name in a certificate identifies it. If CAs of both kinds have the
  same name, their certificates get the lesser access.
"""

import ssl
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary

if TYPE_CHECKING:
    import asyncio

type _DistinguishedName = frozenset[tuple[str, str]]
_TOKEN_ISSUERS: Final[WeakKeyDictionary[ssl.SSLContext, frozenset[_DistinguishedName]]] = WeakKeyDictionary()


class TokenOnlyName(str):
    """The common name of a certificate from a token CA."""

    __slots__ = ()


def mark_token_cas(context: ssl.SSLContext, authorities: Iterable[Any]) -> None:
    """Records which of the context's CAs are token CAs. `authorities` is a result of `SSLContext.get_ca_certs`."""
    _TOKEN_ISSUERS[context] = frozenset(_normalize(authority["subject"]) for authority in authorities)


def is_from_client_ca(name: str | None) -> bool:
    """Returns True if this result of `certificate_name` stands for a certificate from `--tls-client-ca`."""
    return name is not None and not isinstance(name, TokenOnlyName)


def certificate_name(transport: asyncio.BaseTransport) -> str | None:
    """Returns the common name in the client's certificate, which was verified during the TLS handshake.

    Returns None for a plaintext connection, and for a client that presented no certificate. Returns an empty string if
    the certificate does not have exactly one common name. Call this function once, when the connection has been
    established.
    """
    certificate = transport.get_extra_info("peercert")
    if not certificate:  # The value is an empty dictionary for a certificate that was not verified.
        return None
    if ssl.cert_time_to_seconds(certificate["notAfter"]) < time.time():  # A resumed session is not verified again.
        return None
    names = [value for part in certificate.get("subject", ()) for kind, value in part if kind == "commonName"]
    name: str = names[0] if len(names) == 1 else ""
    token_issuers = _TOKEN_ISSUERS.get(transport.get_extra_info("ssl_object").context)
    return TokenOnlyName(name) if token_issuers and _normalize(certificate["issuer"]) in token_issuers else name


def _normalize(name: Iterable[Iterable[tuple[str, str]]]) -> _DistinguishedName:
    """Removes the differences in case and white space that OpenSSL ignores when it looks for an issuer."""
    return frozenset((kind, "".join(value.lower().split())) for part in name for kind, value in part)
