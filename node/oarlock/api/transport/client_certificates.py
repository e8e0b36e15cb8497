"""Closes a client's connection when the CA that issued its certificate is no longer trusted.

TLS verifies a certificate only during the handshake, and a client may keep its connection for months.

* Adding a CA closes no connection.
* After a CA is removed, a connection stays open only if a remaining CA signed its certificate directly. The member does
  not retain intermediate certificates, so a client whose chain includes an intermediate must reconnect to be verified
  again.
"""

import asyncio
import ssl
from collections.abc import Callable
from functools import lru_cache
from typing import Final

from oarlock.base.event_logging import log
from oarlock.tls import certificate_infos

CHECK_SECONDS: Final = 0.5


class CertifiedConnections:
    """Tracks the connections of one port that have a client certificate. `authorities` returns the current CAs."""

    def __init__(self, authorities: Callable[[], bytes]) -> None:
        self.authorities = authorities
        self._verified_with: dict[asyncio.Transport, bytes] = {}
        self._checking = asyncio.create_task(self._check_periodically())

    def close(self) -> None:
        self._checking.cancel()

    def add(self, transport: asyncio.Transport, authorities: bytes) -> None:
        """Tracks a connection if it has a client certificate.

        `authorities` are the CAs that the port trusted when the TLS handshake started.
        """
        if transport.get_extra_info("peercert"):
            self._verified_with[transport] = authorities

    async def _check_periodically(self) -> None:
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            self._verified_with = {
                connection: cas for connection, cas in self._verified_with.items() if not connection.is_closing()
            }
            current, closed = self.authorities(), 0
            for transport, previous in [item for item in self._verified_with.items() if item[1] != current]:
                if transport.is_closing():
                    continue
                if _is_still_trusted(transport, previous, current):
                    self._verified_with[transport] = current
                else:
                    transport.abort()
                    closed += 1
                await asyncio.sleep(0)  # Verifying thousands of signatures at once would block the event loop.
            if closed:
                log.warning("client_connections_closed", connections=closed, why="a client CA was removed")


def _is_still_trusted(transport: asyncio.Transport, previous: bytes, current: bytes) -> bool:
    from oarlock.tls.ca import is_signed_by_any  # A member without TLS does not wait for `cryptography` to load.

    try:
        if _keeps_every_ca(previous, current):
            return True
        der = transport.get_extra_info("ssl_object").getpeercert(binary_form=True)
        return is_signed_by_any(ssl.DER_cert_to_PEM_cert(der).encode(), current)
    except Exception:  # A new handshake decides about a certificate that cannot be examined here.
        return False


@lru_cache(maxsize=16)
def _keeps_every_ca(previous: bytes, current: bytes) -> bool:
    return set(certificate_infos(previous)) <= set(certificate_infos(current))
