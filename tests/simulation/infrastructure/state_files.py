"""Models the durability of a member's `state/` directory, whose files are real because LMDB opens them by name.

LMDB's writes are not visible to the simulation. The model therefore keeps each file's content as of its last sync, and
finds the written pages by comparison. It does so only after a fault, so a successful sync costs one read of the file.

* After a power loss, each page that was written since the last successful sync is old, new, torn or garbage. The length
  of the file is between the old and the new length.
* Each name that was created, replaced or deleted since the last sync of the directory is old or new. A rename is
  atomic. The directory itself can disappear until its parent has been synced.
* A failed sync marks the written pages as clean, so a later sync does not write them (Rebello et al., ATC 2020).
"""

import random
import shutil
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from tests.support.disk.fake_filesystem import SECTOR

PAGE_BYTES = 4096
OUTCOMES = (("old",), ("new",), ("garbage",), ("old", "new"), ("old", "new", "torn", "garbage"))


@dataclass(eq=False)
class StateFile:
    link: Path  # A hard link outside the data directory, which follows the file through renames and deletion.
    durable: bytes = b""  # The content on the medium.
    clean: bytes = b""  # The content that the kernel considers written. It differs from `durable` after a failed sync.
    rewritten: frozenset[int] = field(default_factory=frozenset)  # Offsets of pages that are dirty even if unchanged.
    has_flips: bool = False

    def write(self, data: bytes, offset: int) -> None:
        with self.link.open("r+b") as file:
            file.seek(offset)
            file.write(data)
        if data:
            self.rewritten |= frozenset(range(offset - offset % PAGE_BYTES, offset + len(data), PAGE_BYTES))

    def sync(self) -> None:
        live = self.link.read_bytes()
        self.durable = live if self.durable == self.clean else self._written(live, random.Random(0), ("new",))
        self.clean, self.rewritten = live, frozenset()

    def fail_sync(self, rng: random.Random) -> None:
        live = self.link.read_bytes()
        self.durable = self._written(live, rng, rng.choice(OUTCOMES))
        self.clean, self.rewritten = live, frozenset()

    def evict(self) -> None:
        """Drops the clean pages from the page cache, which reveals the pages that a failed sync has lost."""
        if self.durable != self.clean:
            self.link.write_bytes(self._written(self.link.read_bytes(), random.Random(0), ("new",)))
            self.clean = self.durable

    def power_loss(self, rng: random.Random, outcomes: Sequence[str]) -> None:
        live = self.link.read_bytes()
        content = self._written(live, rng, outcomes) + self.durable[len(live) :]
        lengths = {"old": len(self.durable), "new": len(live)}
        shortest, longest = sorted(lengths.values())
        length = lengths.get(rng.choice(outcomes), rng.randrange(shortest, longest + 1, PAGE_BYTES))
        self.durable = self.clean = content[:length]
        self.rewritten = frozenset()
        self.link.write_bytes(self.durable)

    def flip(self, offset: int, bit: int) -> None:
        """Flips a bit both on the medium and in the page cache."""

        def flipped(data: bytes) -> bytes:
            return data[:offset] + bytes(byte ^ 1 << bit for byte in data[offset : offset + 1]) + data[offset + 1 :]

        content = flipped(self.link.read_bytes())
        with self.link.open("r+b") as file:
            file.write(content)
        self.durable, self.clean = flipped(self.durable), flipped(self.clean)
        self.has_flips = True

    def _written(self, live: bytes, rng: random.Random, outcomes: Sequence[str]) -> bytes:
        """Returns the content of the medium after each dirty page has had one of `outcomes`."""
        pages = []
        for at in range(0, len(live), PAGE_BYTES):
            new = live[at : at + PAGE_BYTES]
            old = self.durable[at : at + len(new)].ljust(len(new), b"\0")
            is_dirty = at in self.rewritten or new != self.clean[at : at + len(new)]
            pages.append(_page(old, new, rng.choice(outcomes), rng) if is_dirty else old)
        return b"".join(pages)


def _page(old: bytes, new: bytes, outcome: str, rng: random.Random) -> bytes:
    if outcome == "torn":
        return b"".join(rng.choice((old, new))[at : at + SECTOR] for at in range(0, len(new), SECTOR))
    if outcome == "garbage":
        return rng.randbytes(len(new))
    return old if outcome == "old" else new


class StateFiles:
    def __init__(self, path: Path) -> None:
        self.path = path
        self._links = Path(tempfile.mkdtemp(prefix="links-", dir=path.parents[1]))
        self._files: dict[int, StateFile] = {}  # By inode number. The links keep those numbers from being reused.
        self._durable: dict[str, StateFile] = {}
        self._is_linked = False  # Whether the directory's own name is durable.

    def file(self, path: Path) -> StateFile:
        """Raises FileNotFoundError."""
        inode = path.stat().st_ino
        if inode not in self._files:
            # A new file with a second name is a published snapshot, which has been synced.
            content = path.read_bytes() if path.stat().st_nlink > 1 else b""
            self._files[inode] = StateFile(self._links / str(inode), content, content)
            self._files[inode].link.hardlink_to(path)
        return self._files[inode]

    @property
    def has_flips(self) -> bool:
        """Whether a file with a flipped bit has not been deleted yet."""
        return any(file.has_flips and file.link.stat().st_nlink > 1 for file in self._files.values())

    def sync_directory(self) -> None:
        self._durable = self._live()

    def sync_parent(self) -> None:
        self._is_linked = self.path.exists()

    def move_to(self, path: Path) -> None:
        """Moves the directory to a quarantine, where it is no longer modeled."""
        self.path.rename(path)
        self._durable, self._is_linked = {}, False

    def inherit(self, original: StateFiles) -> None:
        """Makes the files, which were copied from `original`, exactly as durable as they are there."""
        self._is_linked = original._is_linked
        twins = {file: self.file(self.path / name).link for name, file in original._live().items()}
        for name, file in original._durable.items():
            if file not in twins:
                twins[file] = Path(shutil.copy(file.link, self._links / f"deleted-{name}"))
        self._files = {link.stat().st_ino: replace(file, link=link) for file, link in twins.items()}
        self._durable = {name: self.file(twins[file]) for name, file in original._durable.items()}

    def kill(self) -> None:
        """Evicts LMDB's lost pages. A replay can write the same bytes again, which a comparison would not notice."""
        for name, file in self._live().items():
            if name.endswith(".mdb"):
                file.evict()

    def power_loss(self, rng: random.Random, outcomes: Sequence[str] | None = None) -> None:
        """Draws the outcomes for each file, unless they are given."""

        def survives() -> bool:
            return rng.choice([one for one in outcomes or () if one in ("old", "new")] or ("old", "new")) == "new"

        if self.path.exists() and not self._is_linked and not survives():
            shutil.rmtree(self.path)
        live, fates = self._live(), dict[StateFile, bool]()
        for name in sorted({*live, *self._durable}) if self.path.exists() else ():
            old, new = self._durable.get(name), live.get(name)
            if old is not new and not fates.setdefault(new or self._durable[name], survives()):
                (self.path / name).unlink(missing_ok=True)
                if old is not None:
                    (self.path / name).hardlink_to(old.link)
        self.sync_parent()
        self.sync_directory()
        for file in self._durable.values():
            file.power_loss(random.Random(rng.random()), outcomes or rng.choice(OUTCOMES))

    def _live(self) -> dict[str, StateFile]:
        """Omits LMDB's lock files, which each process initializes again."""
        paths = sorted(self.path.glob("*"))
        return {path.name: self.file(path) for path in paths if not path.name.endswith("-lock")}
