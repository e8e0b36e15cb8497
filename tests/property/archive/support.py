"""Builds an archive from a given log, and records the states that it must restore."""

import random
from pathlib import Path

from tests.support.models.random_store import fill
from tests.support.state_machine_driver import WALL_MS, Driver

from oarlock.archive.formats import FORMAT, Chunk, pack_chunk
from oarlock.archive.reading.extract import extract
from oarlock.archive.reading.reader import Reporter, open_archive
from oarlock.archive.writing.pack_base import pack_base
from oarlock.kv import KvMachine, list_page
from oarlock.machine.command import decode_batch
from oarlock.machine.integrity.verify import opened_state
from oarlock.object_store.folder import Folder
from oarlock.peers.log_page import EntryId
from oarlock.raft.types import EntryKind


class Recording(Driver):
    """A state whose log is archived whenever the test calls `chunk` or `base`. The wall time is `now_ms`."""

    def __init__(self, root: Path, machine=None, timeline="main", identity=None) -> None:
        super().__init__(root / f"{timeline}.mdb", machine or KvMachine())
        self.root, self.timeline, self.identities = root, timeline, [identity] if identity else []
        self._recipients = [str(identity.to_public()) for identity in self.identities]
        self.store = Folder(root / "archive", "archive")
        self.now_ms, self.archived = WALL_MS, 0

    def write(self, *commands) -> int:
        """Applies a batch one second later, and returns the revision."""
        self.now_ms += 1000
        self.time_ms = self.now_ms - WALL_MS
        self.commands(*commands, wall_ms=self.now_ms)
        return self.environment.revision

    def chunk(self, after=None, **changes) -> Path:
        self.now_ms += 10
        state, entries = self.environment, self.entries[self.archived if after is None else after :]
        fields = {
            "time_ms": self.now_ms,
            "received_ms": self.now_ms,
            "state_hash": state.state_hash,
            "entries": entries,
        }
        chunk = Chunk(FORMAT, self.timeline, EntryId.of(self.entries[-1]), state.revision, **fields | changes)
        name, data = pack_chunk(chunk, self._recipients)
        self.archived = name.last
        return self._store(name.path, data)

    def base(self) -> Path:
        self.environment.copy_to(path := self.root / "base")
        stored = self._store(pack_base(path, self.now_ms, self._recipients).path, path.read_bytes())
        path.unlink()
        return stored

    def _store(self, name: str, data: bytes) -> Path:
        path = self.root / "archive" / self.timeline / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)
        return path

    def reading(self):
        return open_archive(self.store, self.identities, Reporter())

    def extract(self, target, timeline=None):
        (self.root / "extracted").unlink(missing_ok=True)
        with self.reading() as reader:
            return extract(reader, target, timeline, self.root / "extracted")

    def extracted_keys(self, target):
        self.extract(target)
        with opened_state(self.root / "extracted", KvMachine()) as (trees, _):
            return list_page(trees).items


def record_random_history(recording: Recording, seed: int, steps: int) -> tuple[dict, dict]:
    """Returns the keys at each revision and at each time. They come from a state that applies one command at a time."""
    rng, source = random.Random(seed), Driver(recording.root / "source.mdb", KvMachine())
    fill(source, seed, steps)
    source.close()
    model, by_revision, by_time, batch = Driver(recording.root / "model.mdb", KvMachine()), {}, {}, []
    for entry, following in zip(source.entries, [*source.entries[1:], None], strict=True):
        model.apply([entry])
        with model.environment.reader() as trees:
            keys = by_revision[model.environment.revision] = list_page(trees).items
        if entry.kind != EntryKind.COMMANDS:
            recording.apply([recording.entry(entry.kind, entry.data)])
        else:
            batch += decode_batch(entry.data).commands
            if following and following.kind == EntryKind.COMMANDS and rng.random() < 0.6:
                continue
            recording.write(*batch)
            by_time[recording.now_ms], batch = keys, []
        if entry.index == 1 or rng.random() < 0.15:
            recording.base()
        if not following or rng.random() < 0.4:
            recording.chunk(rng.choice((None, None, max(0, recording.archived - 2))))
    model.close()
    return by_revision, by_time
