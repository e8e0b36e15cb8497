"""Keeps the plan of an undo in a private SQLite file, so that it needs little memory and survives an interruption.

* A plan is committed only when the user has confirmed it. Any other plan disappears with its process.
* The file is locked while it is open, so two commands never work on one plan.
"""

import hashlib
import sqlite3
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final, Literal

import msgspec

from oarlock.cli.output import CommandError
from oarlock.cli.private_directory import private_directory
from oarlock.cli.undo.differences import Difference

BATCH_KEYS: Final = 128
BATCH_BYTES: Final = 1 << 20
KUBERNETES_PREFIX: Final = b"/registry/"
"""Each of these keys gets its own revision. A Kubernetes client resumes a watch after the revision of its last event,
so it would miss the other objects of that revision."""

type State = Literal["pending", "leased", "changed"]
"""A key is still to be written, or it is skipped for one of two reasons. A written key is removed from the plan."""

_SCHEMA: Final = """
    PRAGMA locking_mode = EXCLUSIVE;
    BEGIN EXCLUSIVE;
    CREATE TABLE IF NOT EXISTS header (data BLOB);
    CREATE TABLE IF NOT EXISTS steps (key BLOB UNIQUE, state TEXT, action TEXT, data BLOB);
    CREATE INDEX IF NOT EXISTS by_state ON steps (state);
"""
_decode = msgspec.msgpack.Decoder(Difference).decode


class Header(msgspec.Struct):
    earlier: str = ""  # a description of the state to which the keys return
    revision: int = 0  # the store's revision when the plan was made
    checked_revision: int = 0  # Every key that was created and deleted again up to here has the state "changed".
    undone: int = 0
    one_by_one: bool = False  # whether every key gets its own revision


class Plan:
    def __init__(self, database: sqlite3.Connection, path: Path) -> None:
        self._database, self.path = database, path
        row = database.execute("SELECT data FROM header").fetchone()
        self.is_saved = row is not None
        self.header = msgspec.msgpack.decode(row[0], type=Header) if row else Header()
        self.paused_seconds = time.time() - path.stat().st_mtime if row else 0.0

    def fill(self, earlier: str, revision: int, differences: Iterable[Difference]) -> None:
        """Replaces the content. A saved plan is lost only when `save` is called."""
        self.header = Header(earlier, revision, revision)
        self._database.execute("DELETE FROM steps")
        rows = (
            (one.key, "leased" if one.leased else "pending", one.action, msgspec.msgpack.encode(one))
            for one in differences
        )
        self._database.executemany("INSERT INTO steps VALUES (?, ?, ?, ?)", rows)

    def save(self) -> None:
        data = msgspec.msgpack.encode(self.header)
        self._database.execute("INSERT OR REPLACE INTO header (rowid, data) VALUES (1, ?)", (data,))
        self._database.commit()
        self.is_saved = True

    def discard(self) -> None:
        """Has the file deleted when it is closed."""
        self.is_saved = False

    def counts(self) -> Counter[str]:
        """Counts the pending keys by their action, and the other keys by their state."""
        query = "SELECT CASE state WHEN 'pending' THEN action ELSE state END, count(*) FROM steps GROUP BY 1"
        return Counter(dict(self._database.execute(query).fetchall()))

    def count(self, state: State) -> int:
        return int(self._database.execute("SELECT count(*) FROM steps WHERE state = ?", (state,)).fetchone()[0])

    def steps(self, state: State) -> Iterator[Difference]:
        rows = self._database.execute("SELECT data FROM steps WHERE state = ? ORDER BY rowid", (state,))
        return (_decode(data) for (data,) in rows)

    def preview(self, limit: int) -> Iterator[tuple[State, Difference]]:
        """Yields up to `limit` steps. Deletions and updates come first, because they replace current data."""
        order = "state != 'pending', action = 'create', action, rowid"
        # The values are read one at a time, because SQLite would keep all of them in memory while it sorts.
        rows = self._database.execute(f"SELECT state, rowid FROM steps ORDER BY {order} LIMIT ?", (limit,))
        for state, rowid in rows:
            (data,) = self._database.execute("SELECT data FROM steps WHERE rowid = ?", (rowid,)).fetchone()
            yield state, _decode(data)

    def next_batch(self) -> list[Difference]:
        """Returns the pending keys for one transaction. A value that exceeds BATCH_BYTES is alone in its batch.

        The current values are replaced by empty values, because they are not sent and do not count toward the limit.
        """
        batch: list[Difference] = []
        size = 0
        for stored in self.steps("pending"):
            step = msgspec.structs.replace(stored, current=stored.current and b"")
            if self.header.one_by_one or step.key.startswith(KUBERNETES_PREFIX):
                return batch or [step]
            size += len(step.key) + len(step.earlier or b"")
            if len(batch) == BATCH_KEYS or (batch and size > BATCH_BYTES):
                break
            batch.append(step)
        return batch

    def mark_undone(self, keys: Iterable[bytes]) -> None:
        self.header.undone += self._database.executemany("DELETE FROM steps WHERE key = ?", zip(keys)).rowcount

    def mark_changed(self, keys: Iterable[bytes]) -> None:
        self._database.executemany("UPDATE steps SET state = 'changed' WHERE key = ?", zip(keys))

    def will_create(self, key: bytes) -> bool:
        query = "SELECT 1 FROM steps WHERE key = ? AND action = 'create'"
        return self._database.execute(query, (key,)).fetchone() is not None


@contextmanager
def open_plan(identity: object) -> Iterator[Plan]:
    """Yields the plan that was saved with an equal `identity`, or else an empty plan. Raises CommandError."""
    path = private_directory("undo") / f"{hashlib.sha256(ascii(identity).encode()).hexdigest()[:32]}.plan"
    try:
        with closing(sqlite3.connect(path, timeout=0)) as database:
            database.executescript(_SCHEMA)
            plan = Plan(database, path)
            try:
                yield plan
            finally:
                if not plan.is_saved:
                    path.unlink(missing_ok=True)
    except (sqlite3.Error, msgspec.DecodeError) as error:
        if getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_BUSY:
            raise CommandError(
                "the same undo is already running: wait for it, or stop it", problem={"retryable": True}
            ) from None
        message = f"the plan {path} cannot be used: {error}. Free some space there, or delete the file if it is damaged"
        raise CommandError(message, reason="file_error") from None
