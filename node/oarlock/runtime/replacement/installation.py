"""Turns a published snapshot into the state. See safety rule 18 (snapshot installation).

Invariants:
* The snapshot stays published and unchanged until a durable checkpoint names the new state file.
* No entry is applied to a state file that is still a hard link to a published snapshot.
* The log has format 2 before the member gives up its snapshots (rule 47, snapshot policy).

Details of safety rule 18 (snapshot installation):

* If a copy would leave too little space for the log, the state file is a hard link to the snapshot (`should_link`, also
  at startup). This requires cluster version 5, checkpoints and log format 2. After the checkpoint and before it applies
  an entry, the member durably deletes its older snapshots and then the snapshot's name, even across a restart.
* The old state stays open until its last reader has finished. A watch continues in the new state, or gets 410
  (`compacted`) if that state lacks its history.
* A member verifies a received snapshot, syncs it, renames it and syncs the directory. It then appends and syncs the
  marker. Only then does it copy the snapshot to a new state file, checkpoint that file and switch to it.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from oarlock.machine.environment import Environment
from oarlock.raft.types import SnapshotMeta
from oarlock.runtime.context import Context
from oarlock.runtime.errors import stopping
from oarlock.runtime.replacement.replacer import Replacer, StateSource
from oarlock.runtime.snapshots.inventory import Inventory
from oarlock.runtime.snapshots.retention import Retention
from oarlock.runtime.state.disk_space import should_link
from oarlock.storage.errors import WalFailed


class NoHardLinks(Exception):
    """The file system cannot link the snapshot."""


async def install(
    context: Context,
    replacer: Replacer,
    inventory: Inventory,
    retention: Retention,
    meta: SnapshotMeta,
    *,
    may_link: bool,
    on_installed: Callable[[SnapshotMeta], None],
) -> None:
    """Replaces the state with a verified snapshot.

    With `may_link`, the snapshot itself becomes the state if `should_link` says so. After a lack of space, the call can
    be repeated. After any other error, the member must halt.
    """
    low_space_bytes = context.settings.tuning.low_space_bytes
    if may_link and should_link(meta, await inventory.thread.run(context.directory.free_bytes), low_space_bytes):
        await retention.raise_format()
        async with inventory.lock:  # No client may open the file.
            with suppress(NoHardLinks):
                await replacer.replace(LinkedInstallation(context, inventory, meta, on_installed))
                return
    await replacer.replace(Installation(context, inventory, meta, on_installed))


class Installation(StateSource):
    def __init__(
        self, context: Context, inventory: Inventory, meta: SnapshotMeta, on_installed: Callable[[SnapshotMeta], None]
    ) -> None:
        self._context, self._inventory, self._meta, self._on_installed = context, inventory, meta, on_installed

    async def fill(self, path: Path) -> None:
        await self._inventory.copy_to(self._meta, path)

    def switched(self) -> None:
        self._on_installed(self._meta)


class LinkedInstallation(Installation):
    """Uses the snapshot's own file, and gives the snapshots up. The caller must hold the inventory's lock."""

    async def fill(self, path: Path) -> None:
        try:
            await self._inventory.thread.run(path.hardlink_to, self._inventory.store.path(self._meta))
        except OSError as error:
            raise NoHardLinks from error

    async def recorded(self, new: Environment) -> None:
        self._inventory.use(self._meta)
        try:
            # The older snapshots go first. The log no longer continues from them, so none of them may be left alone.
            await self._inventory.delete([meta for meta in self._inventory.metas if meta.index < self._meta.index])
            await self._inventory.delete([self._meta])
        except OSError as error:  # The next start deletes it.
            self._context.fail(WalFailed(f"cannot delete the snapshot that has become the state: {error}"))
            raise stopping() from error
