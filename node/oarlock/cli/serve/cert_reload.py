"""Reloads a member's certificate, key and CA files at run time, so that they can be replaced without a restart.

Invariants:

* Each reload reads the files only once, so the member uses exactly the bytes that it checked.
* New files are rejected if they have a problem that the current files do not have. If the current certificate has
  expired, however, the new files are accepted despite that problem.
* Rejected files are checked again at every interval, because a certificate that is not valid yet may become valid.
"""

import asyncio
import datetime
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

from oarlock.tls import Credentials, TlsError, TlsFiles, TlsPem, build_client_ca, build_credentials, read_pem
from oarlock.tls import pem as pem_files
from oarlock.tls.contexts import add_token_ca

EVERY_SECONDS: Final = 5.0
EXPIRY_WARNING: Final = datetime.timedelta(days=14)


class _Content(NamedTuple):
    """The content of the member's certificate, key and CA files. A CA is empty if it is not configured."""

    pem: TlsPem
    client_ca: bytes
    token_ca: bytes


class CertificateReloader:
    """Keeps a member's current TLS credentials in the attribute `now`, and calls `changed` when they are replaced."""

    def __init__(
        self,
        files: TlsFiles,
        peer_host: str | None = "",
        client_host: str | None = "",
        client_ca: Path | None = None,
        token_ca: Path | None = None,
    ) -> None:
        """Loads the files, or raises TlsError.

        `peer_host` and `client_host` are the hosts in the member's URLs, or None for a port without TLS.
        """
        self._files, self._hosts, self._client_ca = files, (peer_host, client_host), client_ca
        self._token_ca = token_ca
        self._content = self._read()
        self.now = self._build(self._content)._replace(problems=tuple(self._problems(self._content).values()))
        self.changed: Callable[[Credentials], None] = lambda _: None
        self.has_peers: Callable[[], bool] = lambda: False  # This callback runs in a worker thread.

    async def follow(self) -> None:
        """Reloads the certificate, key and CA files periodically until the task is canceled."""
        from oarlock.base.event_logging import log

        reported, warned = "", None
        while True:
            if warned is not self.now:
                for problem in self.now.problems:
                    log.warning("certificate_unusable", why=problem)
                warned, expiry_reported = self.now, False
            if (
                self.now.certificate.until - datetime.datetime.now(datetime.UTC) < EXPIRY_WARNING
                and not expiry_reported
            ):
                expiry_reported = True
                log.warning(
                    "certificate_expires", certificate=str(self._files.certificate), shown=str(self.now.certificate)
                )
            await asyncio.sleep(EVERY_SECONDS)
            try:
                reloaded = await asyncio.to_thread(self.reload)
            except Exception as e:  # The loop must survive every error, so that it can load a valid certificate later.
                reason = str(e) if isinstance(e, TlsError) else repr(e)
                if reason != reported:
                    log.warning("certificates_not_reloaded", why=reason)
                reported = reason
                continue
            reported = ""
            if reloaded:
                self.changed(self.now)
                log.info("certificates_reloaded", shown=str(self.now.certificate))

    def reload(self) -> bool:
        """Reads the TLS files again, and switches to their content if it has changed. Returns True if it switched.

        Raises TlsError, and keeps the current credentials, if the new files are unusable.
        """
        content = self._read()
        if content == self._content:
            return False
        from oarlock.tls.checks import EXPIRED, SELF_RENEWED

        credentials = self._build(content)
        before, after = self._problems(self._content), self._problems(content)
        # Only peers verify the certificate against the CA file, so SELF_RENEWED is harmless for a member without peers.
        tolerated = {*before} if self.has_peers() else {*before, SELF_RENEWED}
        if EXPIRED not in before and (new := [reason for kind, reason in after.items() if kind not in tolerated]):
            raise TlsError(". Also, ".join(new))
        self._content, self.now = content, credentials._replace(problems=tuple(after.values()))
        return True

    def _read(self) -> _Content:
        client_ca, token_ca = (
            pem_files.certificates(pem_files.read(file), file) if file else b""
            for file in (self._client_ca, self._token_ca)
        )
        return _Content(read_pem(self._files), client_ca, token_ca)

    def _build(self, content: _Content) -> Credentials:
        from oarlock.tls.checks import check_client_ca

        credentials, client_ca = build_credentials(self._files, content.pem), None
        if self._client_ca is not None:
            client_ca = build_client_ca(self._client_ca, content.client_ca, content.pem)
            check_client_ca(self._client_ca, content.client_ca, self._files, content.pem)
        if self._token_ca is not None:
            client_ca = add_token_ca(client_ca, self._token_ca, content.token_ca, content.pem)
            check_client_ca(self._token_ca, content.token_ca, self._files, content.pem)
        return credentials._replace(client_ca=client_ca)

    def _problems(self, content: _Content) -> dict[str, str]:
        # A member without TLS does not wait for `cryptography` to load.
        from oarlock.tls.checks import Hosts, certificate_problems, client_ca_problems

        problems = certificate_problems(self._files, content.pem, Hosts(*self._hosts))
        if self._client_ca is not None:
            problems = problems | client_ca_problems(self._client_ca, content.client_ca)
        if self._token_ca is not None:
            problems = problems | client_ca_problems(self._token_ca, content.token_ca, "token CA")
        return problems
