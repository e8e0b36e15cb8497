"""Reads and writes checked records, and splits large records into pages (safety rule 50, record checks).

    any tree      key                ->  WHOLE  content
                  key                ->  SPLIT  ID  number of pages  start of the content
    record_pages  ID  page number    ->  WHOLE  next PAGE_CONTENT_BYTES of the content
                  16 zero bytes      ->  WHOLE  names of the trees that cannot have plain records

The last of these records is written when cluster version 5 is applied. Until it exists, all records are written plain.

Invariants:
* Each record in `record_pages` fills one LMDB page, so LMDB never searches for contiguous pages. The remainder stays in
  the first record, which shares a leaf page with its neighbors if it is small enough.
* An ID consists of a sequence number and the CRC32C of the content. Pages are therefore only appended, and a stale page
  does not match a record that reuses its number. IDs differ between members.
* A damaged LMDB key hides its own record, and can lead a search away from other records. A search without an exact
  match therefore checks the records on both sides of its result. So does an insertion, because a misplaced record
  would hide the damaged key from later searches.

Details of safety rules 22 (store layout) and 50 (record checks):

* A record above 4,057 bytes needs contiguous pages, and LMDB's search for them can take longer than an election
  timeout. LMDB's list of freed pages needs them too, so a step of the sweep frees at most 2 MiB. A command that changes
  tens of thousands of pages can still cause a long search.
* A key from before version 5 or from etcd has no checksum until it is rewritten. Its digest is checked when its value
  is read or a command names it, but not by counts, lists without values, range deletions or numeric range comparisons.
* Only the scrub and the verification of a copy find damage to LMDB keys, rows, leases and idempotency records from
  before version 5. Before that version, they do not cover counters, schemas, staged parts, the configuration or tokens.
* After `RecordDamaged`, the member does not apply the entry, and the leader does not log the execution.
"""

import struct
from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Final

from oarlock.machine import interruption
from oarlock.machine.checksums import (
    CONTENT,
    HEADER,
    INTACT,
    OVERHEAD_BYTES,
    SPLIT,
    WHOLE,
    add_checksum,
    checked_content,
    crc32c,
    damaged,
    is_plain,
)

if TYPE_CHECKING:
    import lmdb

    from oarlock.machine.trees import Trees

type Cursor = "lmdb.Cursor[bytes]"

PAGES: Final = "record_pages"
"""A state machine lists this tree in its `trees` to get checked records."""
PAGE_CONTENT_BYTES: Final = 4064 - OVERHEAD_BYTES
"""A record of 4,064 bytes fits into an overflow page of 4 KiB, and four such records fill a leaf page of 16 KiB."""
ALL: Final = 1 << 62

_ACTIVATION: Final = bytes(16)
_PAGE_KEY: Final = struct.Struct(">QII")  # A split record begins with the key that would follow its last page.


def activate_checksums(trees: Trees) -> None:
    """Makes all later writes use checked records."""
    txn, named = trees
    empty = " ".join(name for name in sorted(named) if not txn.stat(named[name])["entries"])
    txn.put(_ACTIVATION, add_checksum(_ACTIVATION, empty.encode()), db=named[PAGES])


def has_checksums(trees: Trees) -> bool:
    """Returns True if new records are written with checksums."""
    return PAGES in trees.named and trees.txn.get(_ACTIVATION, None, trees.named[PAGES]) is not None


def fully_checked_trees(trees: Trees) -> list[str]:
    """Returns the trees that were empty when checksums were activated. In these trees, a plain record is damage."""
    data = trees.txn.get(_ACTIVATION, None, trees.named[PAGES]) if PAGES in trees.named else None
    return [] if data is None else checked_content(PAGES, _ACTIVATION, data).decode().split()


class RecordTree:
    """Gives access to the records of one tree, in any transaction. Every method can raise RecordDamaged.

    `data` means the stored bytes of a record, and `content` means the bytes that the caller wrote. If a method has the
    parameter `size`, it may omit the content after the first `size` bytes. The cursor methods return a key and its
    content, which are both empty at the end of the tree.

    If the records have fixed sizes, `plain_sizes` lists the sizes without a checksum. The content can then begin with
    any byte.
    """

    __slots__ = ("_header", "_plain_sizes", "name")

    def __init__(self, name: str, plain_sizes: Collection[int] = ()) -> None:
        self.name, self._plain_sizes = name, plain_sizes
        self._header = None if plain_sizes else WHOLE  # Without it, every record takes the slow path of `read`.

    def cursor(self, trees: Trees) -> Cursor:
        return trees.txn.cursor(trees.named[self.name])

    def count(self, trees: Trees) -> int:
        """Returns LMDB's count of the records. A file from an earlier release may lack the tree."""
        return trees.txn.stat(trees.named[self.name])["entries"] if self.name in trees.named else 0

    def read(self, trees: Trees, key: bytes, data: bytes, size: int = ALL) -> bytes:
        """Checks a stored record, and returns its content."""
        if data[:3] == self._header and crc32c(key + data) == INTACT:
            return data[CONTENT]
        if self._plain_sizes:
            return data if len(data) in self._plain_sizes else checked_content(self.name, key, data)
        if data[:3] == SPLIT:
            return self._join(trees, key, checked_content(self.name, key, data, SPLIT), size)
        content = self.plain_content(trees, data)
        if content is None:
            raise damaged(self.name, key, "does not match its checksum")
        return content

    def content_size(self, trees: Trees, key: bytes, data: bytes) -> int:
        """Returns the size of a stored record's content. It reads at most one of the record's pages."""
        if self._plain_sizes or not data.startswith(SPLIT):
            return len(self.read(trees, key, data))
        first = checked_content(self.name, key, data, SPLIT)
        sequence, checksum, pages = _PAGE_KEY.unpack_from(first)
        if not (remainder := len(first) - _PAGE_KEY.size):  # Only in this case can the last page be shorter.
            pages -= 1
            last = _PAGE_KEY.pack(sequence, checksum, pages)
            remainder = len(checked_content(PAGES, last, trees.txn.get(last, b"", trees.named[PAGES])))
        return int(pages) * PAGE_CONTENT_BYTES + remainder

    def plain_content(self, trees: Trees, data: bytes) -> bytes | None:
        """Returns the content of a record without a checksum, or None if `data` cannot be such a record."""
        return data if is_plain(data) and self.name not in fully_checked_trees(trees) else None

    def get(self, trees: Trees, key: bytes, cursor: Cursor | None = None) -> bytes | None:
        """Returns the content of a record, or None if it does not exist. The call may move `cursor`."""
        data = trees.txn.get(key, None, trees.named[self.name])
        if data is not None:
            is_intact = data[:3] == self._header and crc32c(key + data) == INTACT
            return data[CONTENT] if is_intact else self.read(trees, key, data)
        if self.find(trees, cursor or trees.txn.cursor(trees.named[self.name]), key, 0)[0] == key:
            raise damaged(self.name, key, "cannot be found by its key")
        return None

    def require(self, trees: Trees, key: bytes) -> bytes:
        """Returns the content of a record that must exist, because another record refers to it."""
        data = trees.txn.get(key, None, trees.named[self.name])
        if data is None:
            raise damaged(self.name, key, "is missing")
        return self.read(trees, key, data)

    def find(self, trees: Trees, cursor: Cursor, target: bytes, size: int = ALL) -> tuple[bytes, bytes]:
        """Returns the first record at or after `target`, and leaves the cursor on the preceding record, if any.

        Every put and get calls this method, so it repeats the fast path of `read`.
        """
        key = content = b""
        if cursor.set_range(target):
            key, data = cursor.item()
            is_intact = data[HEADER] == self._header and crc32c(key + data) == INTACT
            content = data[CONTENT] if is_intact else self.read(trees, key, data, size)
            if key < target:
                raise damaged(self.name, key, "is out of order")
        if cursor.prev() if key else cursor.last():
            before, data = cursor.item()
            if not data.startswith(WHOLE) or crc32c(before + data) != INTACT:
                self.read(trees, before, data, 0)
            if before >= target:
                raise damaged(self.name, before, "is out of order")
        return key, content

    def seek(self, trees: Trees, cursor: Cursor, target: bytes, size: int = ALL) -> tuple[bytes, bytes]:
        """Returns the first record at or after `target`, and moves the cursor to it."""
        record = self.find(trees, cursor, target, size)
        cursor.set_range(target)
        return record

    def next(self, trees: Trees, cursor: Cursor, current: bytes, size: int = ALL) -> tuple[bytes, bytes]:
        """Moves the cursor from the key `current` to the next record, and returns that record.

        Every scan calls this method for each record, so it repeats the fast path of `read`.
        """
        if not cursor.next():
            return b"", b""
        key, data = cursor.item()
        if key <= current:
            raise damaged(self.name, key, "is out of order")
        is_intact = data[HEADER] == self._header and crc32c(key + data) == INTACT
        return key, data[CONTENT] if is_intact else self.read(trees, key, data, size)

    def scan(self, trees: Trees, start: bytes = b"", prefix: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yields the records from the key `prefix + start` on, as long as their keys begin with `prefix`."""
        cursor = self.cursor(trees)
        key, content = self.seek(trees, cursor, prefix + start)
        while key and key.startswith(prefix):
            yield key, content
            key, content = self.next(trees, cursor, key)

    def put(self, trees: Trees, key: bytes, content: bytes) -> None:
        """Writes a record in the active format, and deletes the pages of the record that it replaces."""
        txn, tree = trees.txn, trees.named[self.name]
        replaced = txn.get(key, None, tree)
        if replaced is None:
            self.find(trees, txn.cursor(tree), key, 0)
        txn.put(key, checked_record(trees, key, content) if has_checksums(trees) else content, db=tree)
        if replaced is not None and replaced[:3] != WHOLE:
            self._delete_pages(trees, key, replaced)

    def delete(self, trees: Trees, key: bytes) -> int:
        """Deletes a record that must exist. Returns the approximate size of its content."""
        data = trees.txn.pop(key, trees.named[self.name])
        if data is None:
            raise damaged(self.name, key, "is missing")
        return len(data) + self._delete_pages(trees, key, data) * PAGE_CONTENT_BYTES

    def load_pages(self, trees: Trees, key: bytes) -> Iterator[None]:
        """Brings a large record into memory in steps, for a writer, which cannot pause while it reads or deletes it."""
        data = trees.txn.get(key, b"", trees.named[self.name])
        if data[:3] == SPLIT and crc32c(key + data) == INTACT:
            for number, page_key in enumerate(_page_keys(data[CONTENT]), 1):
                trees.txn.get(page_key, None, trees.named[PAGES])
                if not number % interruption.CHECK_STEPS:
                    yield

    def _delete_pages(self, trees: Trees, key: bytes, data: bytes) -> int:
        self.read(trees, key, data, 0)
        if self._plain_sizes or data[:3] != SPLIT:
            return 0
        for page_key in _page_keys(data[CONTENT]):
            if not trees.txn.delete(page_key, b"", trees.named[PAGES]):
                raise damaged(self.name, key, "lacks one of its pages")
        return int(_PAGE_KEY.unpack_from(data, len(SPLIT))[2])

    def _join(self, trees: Trees, key: bytes, first: bytes, size: int) -> bytes:
        pieces = [first[_PAGE_KEY.size :]]
        size -= len(pieces[0])
        for page_key in _page_keys(first):
            if size <= 0:
                break
            page = trees.txn.get(page_key, b"", trees.named[PAGES])
            if not page or crc32c(page_key + page) != INTACT:
                raise damaged(self.name, key, "has a damaged or missing page")
            pieces.append(page[CONTENT])
            size -= PAGE_CONTENT_BYTES
            interruption.current.check()
        return b"".join(pieces)


def checked_record(trees: Trees, key: bytes, content: bytes) -> bytes:
    """Returns the record to store under `key`. If the content is large, this function also writes its pages."""
    if len(content) <= PAGE_CONTENT_BYTES:
        return add_checksum(key, content)
    kept = len(content) % PAGE_CONTENT_BYTES
    if kept + _PAGE_KEY.size > PAGE_CONTENT_BYTES:
        kept = 0
    cursor = trees.txn.cursor(trees.named[PAGES])
    cursor.last()
    last_key, last_page = cursor.item()
    checked_content(PAGES, last_key, last_page)
    sequence, checksum, count = _PAGE_KEY.unpack(last_key)[0] + 1, crc32c(content), 0
    pages = []
    for offset in range(kept, len(content), PAGE_CONTENT_BYTES):
        page_key = _PAGE_KEY.pack(sequence, checksum, count)
        pages.append((page_key, add_checksum(page_key, content[offset : offset + PAGE_CONTENT_BYTES])))
        count += 1
    cursor.putmulti(pages, True, True, True)  # dupdata, overwrite and append; the binding parses keywords slowly
    return add_checksum(key, _PAGE_KEY.pack(sequence, checksum, count) + content[:kept], SPLIT)


def _page_keys(reference: bytes) -> Iterator[bytes]:
    sequence, checksum, count = _PAGE_KEY.unpack_from(reference)
    for number in range(count):
        yield _PAGE_KEY.pack(sequence, checksum, number)
