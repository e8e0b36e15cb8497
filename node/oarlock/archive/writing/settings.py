"""Defines the settings of an archiver."""

import hashlib
from dataclasses import dataclass

from oarlock.archive.names import fingerprint


@dataclass(frozen=True, slots=True)
class ArchiverSettings:
    interval_seconds: float = 5.0
    keep_seconds: float = 7 * 86_400.0
    base_seconds: float = 86_400.0
    recipients: tuple[str, ...] = ()
    ends_encryption: bool = False  # whether unencrypted objects may be added to an archive that has encrypted ones
    owner: str = ""
    destination: str = ""  # It differs from the destination of every other archive that this host writes.
    note: str = ""
    chunk_bytes: int = 8 << 20  # A chunk of this size is uploaded without waiting for the interval.
    base_log_bytes: int = 64 << 20  # A base is due when the stored log after the last one exceeds it and this size.
    spool_memory_bytes: int = 16 << 20  # for the chunks that cannot be written to a temporary file
    spool_bytes: int = 1 << 30

    @property
    def key(self) -> str:
        return fingerprint(self.recipients)

    @property
    def archive_id(self) -> str:
        """Names the temporary files that a later archiver with the same destination and owner continues from."""
        return hashlib.sha256(ascii((self.destination, self.owner)).encode()).hexdigest()[:16]

    @property
    def poll_seconds(self) -> float:
        return min(1.0, self.interval_seconds)

    @property
    def idle_seconds(self) -> float:
        """How often the archive of an idle cluster gets a chunk, which only records the time."""
        return max(self.interval_seconds, min(60.0, 12 * self.interval_seconds))
