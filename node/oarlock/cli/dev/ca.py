"""Provides a throwaway CA for `oarlock dev --tls` and for tests. The CA's private key is never written to disk."""

import datetime
import os
from collections.abc import Sequence
from pathlib import Path

from oarlock.tls import TlsFiles
from oarlock.tls.ca import issue, new_ca

DAYS = 365


class DevCa:
    """Writes `ca.pem` to a directory, and NAME.pem and NAME.key for each certificate that it issues."""

    def __init__(self, directory: Path, now: datetime.datetime, name: str = "Oarlock development CA") -> None:
        self.file = directory / "ca.pem"
        self._directory, self._now = directory, now
        self._pair = new_ca(name, now, DAYS)
        self.file.write_bytes(self._pair.certificate)

    def issue(self, name: str, hosts: Sequence[str], days: float = DAYS) -> TlsFiles:
        pair = issue(self._pair, name, hosts, self._now, days)
        files = TlsFiles(self._directory / f"{name}.pem", self._directory / f"{name}.key", self.file)
        files.certificate.write_bytes(pair.certificate)
        with open(os.open(files.key, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as out:
            out.write(pair.key)
        return files
