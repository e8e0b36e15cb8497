"""Updates the identity file of a running member, one change at a time, so that no change overwrites another."""

import asyncio
import contextlib

import msgspec

from oarlock.base.event_logging import log
from oarlock.runtime.errors import Disabled, RequestError, disk_error
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import DirectoryInUse
from oarlock.storage.identity import Identity, KnownCluster


class IdentityWriter:
    """Serializes changes to the identity file. Any other code must hold `lock` while it replaces the identity."""

    def __init__(self, directory: DataDirectory, scope: str) -> None:
        self._directory, self._scope = directory, scope
        self.lock = asyncio.Lock()
        self._saving_divergence: asyncio.Task[None] | None = None
        self._saving_alike: asyncio.Task[None] | None = None
        self._saving_known_cluster: asyncio.Task[None] | None = None

    async def update(self, expected: Identity | None = None, /, **changes: object) -> bool:
        """Applies `changes` durably. Raises RequestError if the disk fails.

        Returns False, and changes nothing, if `expected` is given and differs from the current identity. The field
        `known_cluster` is not compared, because it can change at any time, and must not fail a restore.
        """
        try:
            return await self.write(expected, **changes)
        except OSError as error:
            raise disk_error("the identity file could not be written", error) from error

    async def write(self, expected: Identity | None = None, /, **changes: object) -> bool:
        """Like `update`, but raises OSError."""
        async with self.lock:
            identity = self._directory.identity
            if (
                expected is not None
                and msgspec.structs.replace(identity, known_cluster=expected.known_cluster) != expected
            ):
                return False
            changed = msgspec.structs.replace(identity, **changes)
            if identity.cluster_id is None and changed.cluster_id is not None:  # a join, bootstrap or restore
                changed = msgspec.structs.replace(changed, known_cluster=None, scope=self._scope or None)
            if changed != identity:
                await asyncio.to_thread(self._directory.save, changed)
            return True

    async def close_directory(self) -> None:
        """Restores deleted files a last time, and releases the lock on the directory."""

        def close() -> None:
            with contextlib.suppress(OSError, DirectoryInUse):  # The next start reports a missing identity file.
                self._directory.restore_files()
                if self._directory.has_lost_identity():
                    self._directory.restore_identity()
            self._directory.close()

        async with self.lock:
            await asyncio.to_thread(close)

    def save_divergence(self, disabled: Disabled | None) -> None:
        """Records in the background that the state has diverged, so that the member still knows this after a restart.

        Housekeeping calls this again until the write has succeeded. See safety rule 26 (state hash comparison).
        """
        saved = self._directory.identity.diverged is not None
        if disabled is not None and disabled.survives_restart and not saved and _is_idle(self._saving_divergence):
            self._saving_divergence = asyncio.create_task(self._save_divergence(disabled.why))

    def save_states_alike(self, alike: bool | None) -> None:
        """Starts a background write that records in the identity file whether all members had the same state hash.

        The record matters if this member's data is quarantined later: the quarantine may be deleted automatically only
        if the hashes were the same. Housekeeping calls this method again until the write has succeeded. See safety rule
        26 (state hash comparison).
        """
        if self._directory.identity.states_alike is not alike and _is_idle(self._saving_alike):
            self._saving_alike = asyncio.create_task(self._save_states_alike(alike))

    def save_known_cluster(self, known: KnownCluster | None) -> None:
        """Stores an Idle member's evidence in the background. Housekeeping calls this until the write has succeeded."""
        identity = self._directory.identity
        if known is not None and known != identity.known_cluster and _is_idle(self._saving_known_cluster):
            self._saving_known_cluster = asyncio.create_task(self._save_known_cluster(identity, known))

    async def finish(self) -> None:
        """Waits for the background writes. A reset must call this, or a late write could restore the old node ID."""
        for task in (self._saving_divergence, self._saving_alike, self._saving_known_cluster):
            if task is not None:
                await task

    async def _save_known_cluster(self, identity: Identity, known: KnownCluster) -> None:
        with contextlib.suppress(RequestError):
            await self.update(identity, known_cluster=known)

    async def _save_states_alike(self, alike: bool | None) -> None:
        with contextlib.suppress(RequestError):
            await self.update(states_alike=alike)

    async def _save_divergence(self, why: str) -> None:
        with contextlib.suppress(OSError):  # If the disk is still full, the update below reports it.
            await asyncio.to_thread(self._directory.ballast.release)  # A disabled member needs no reserved space.
        try:
            await self.update(diverged=why)
        except RequestError as error:
            log.error(
                "divergence_not_saved",
                why=error.message,
                remedy="do not restart this member until it has recorded on disk that its state diverged. Otherwise it"
                " will rejoin the cluster with that state",
            )


def _is_idle(task: asyncio.Task[None] | None) -> bool:
    return task is None or task.done()
