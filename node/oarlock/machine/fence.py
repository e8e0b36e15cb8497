"""Keeps transactions away from damaged pages. See safety rule 51 (damage never spreads).

The classes wrap those of LMDB, so that no reader can bypass them. An intact state does not use them at all.

Invariants:
* A cursor neither searches for a key in a fenced range, nor returns one, nor moves on from one. Each range includes the
  intact leaves next to its damage (see integrity/damaged_ranges.py), so no cursor enters a damaged page.
* Nothing is deleted from a tree that has a range, because LMDB could then rebalance a damaged page. Other writes change
  only the pages on the path to their key. The ranges therefore stay the same, and a later check finds them again.

Details of safety rule 51 (damage never spreads):

* Only a repair applies entries across the fence, to compare results, and the state is unusable afterward. It does not
  cross a fence that has an unreadable block, which would kill the process.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NoReturn, Self

import msgspec

from oarlock.machine.errors import RecordDamaged
from oarlock.machine.trees import Tree

type KeyRange = tuple[bytes, bytes | None]
"""The first key, and the key after the range. None is the end of the tree."""
WHOLE_TREE: KeyRange = (b"", None)


class Fence(msgspec.Struct, frozen=True):
    """The parts of a state that must not be used."""

    ranges: dict[str, list[KeyRange]] = {}  # by the name of the tree
    is_read_only: bool = False
    is_total: bool = False
    has_unreadable_block: bool = False  # Crossing the fence could kill the process with SIGBUS.


NO_FENCE = Fence()
TOTAL_FENCE = Fence(is_read_only=True, is_total=True)


class FencedEnvironment:
    """Starts transactions like an `lmdb.Environment`. They raise RecordDamaged instead of crossing the fence."""

    def __init__(self, env: Any, fence: Fence, named: Mapping[str, Tree]) -> None:
        self._env, self._is_read_only = env, fence.is_read_only
        ranges = {name: [WHOLE_TREE] for name in named} if fence.is_total else fence.ranges
        self._trees = {tree: _FencedTree(name, ranges[name]) for name, tree in named.items() if name in ranges}

    def begin(self, db: None = None, parent: Any = None, write: bool = False) -> _Transaction:
        if write and self._is_read_only:
            raise RecordDamaged("a write could overwrite pages that are in use")
        parent = parent.unfenced if isinstance(parent, _Transaction) else parent
        return _Transaction(self._env.begin(db, parent, write), self._trees)


class _FencedTree:
    def __init__(self, name: str, ranges: Sequence[KeyRange]) -> None:
        self._name, self._ranges = name, ranges

    def check(self, key: bytes) -> None:
        if any(low <= key and (high is None or key < high) for low, high in self._ranges):
            self.refuse()

    def check_end(self) -> None:
        if self._ranges[-1][1] is None:
            self.refuse()

    def refuse(self) -> NoReturn:
        raise RecordDamaged(f"the request needs a damaged page of the tree {self._name!r}")


class _Transaction:
    def __init__(self, txn: Any, trees: Mapping[Tree, _FencedTree]) -> None:
        self.unfenced, self._trees = txn, trees

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.unfenced.__exit__(*error)

    def __del__(self) -> None:
        self.abort()  # A cursor in a traceback can outlive this object, which `abort_if_alive` would not notice.

    def __getattr__(self, name: str) -> NoReturn:
        raise RecordDamaged(f"a damaged state does not allow the operation {name!r}")

    def abort(self) -> None:
        self.unfenced.abort()

    def commit(self) -> None:
        self.unfenced.commit()

    def stat(self, db: Tree) -> Any:
        return self.unfenced.stat(db)

    def cursor(self, db: Tree) -> Any:
        cursor = self.unfenced.cursor(db)
        return _Cursor(cursor, self._trees[db]) if db in self._trees else cursor

    def get(self, key: bytes, default: bytes | None = None, db: Tree | None = None) -> Any:
        self._check(key, db)
        return self.unfenced.get(key, default, db)

    def put(self, key: bytes, value: bytes, *, db: Tree, **flags: bool) -> Any:
        self._check(key, db)
        return self.unfenced.put(key, value, db=db, **flags)

    def delete(self, key: bytes, value: bytes = b"", db: Tree | None = None) -> Any:
        self._check_deletion(db)
        return self.unfenced.delete(key, value, db)

    def pop(self, key: bytes, db: Tree) -> Any:
        self._check_deletion(db)
        return self.unfenced.pop(key, db)

    def _check(self, key: bytes, db: Tree | None) -> None:
        if db is not None and db in self._trees:
            self._trees[db].check(key)

    def _check_deletion(self, db: Tree | None) -> None:
        if db is not None and db in self._trees:
            self._trees[db].refuse()


class _Cursor:
    def __init__(self, cursor: Any, tree: _FencedTree) -> None:
        self._cursor, self._tree = cursor, tree

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self._cursor.close()

    def __getattr__(self, name: str) -> NoReturn:
        """Refuses `delete`, and every other method that is not known to be safe."""
        self._tree.refuse()

    def __iter__(self) -> NoReturn:
        self._tree.refuse()

    def key(self) -> bytes:
        if key := bytes(self._cursor.key()):
            self._tree.check(key)
        return key

    def item(self) -> tuple[bytes, bytes]:
        return self.key(), self._cursor.value()

    def first(self) -> bool:
        return self.set_range(b"")

    def last(self) -> bool:
        self._tree.check_end()
        return self._moved(self._cursor.last())

    def next(self) -> bool:
        return self._moved(self._cursor.next()) if self.key() else self._tree.refuse()

    def prev(self) -> bool:
        return self._moved(self._cursor.prev()) if self.key() else self._tree.refuse()

    def set_range(self, key: bytes) -> bool:
        self._tree.check(key)
        return self._moved(self._cursor.set_range(key))

    def set_key(self, key: bytes) -> bool:
        self._tree.check(key)
        return self._moved(self._cursor.set_key(key))

    def put(self, key: bytes, value: bytes, dupdata: bool = True, overwrite: bool = True, append: bool = False) -> Any:
        self._tree.check(key)
        if append:
            self._tree.check_end()
        return self._cursor.put(key, value, dupdata, overwrite, append)

    def putmulti(
        self, items: Iterable[tuple[bytes, bytes]], dupdata: bool = True, overwrite: bool = True, append: bool = False
    ) -> tuple[int, int]:
        added = [self.put(key, value, dupdata, overwrite, append) for key, value in items]
        return len(added), sum(added)

    def _moved(self, is_found: bool) -> bool:
        self.key()
        return is_found
