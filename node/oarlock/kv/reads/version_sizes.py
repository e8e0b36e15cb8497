"""Reads the size of every stored version in key order, in steps of about a millisecond (input for usage.py)."""

from typing import Final

from oarlock.kv.encoding import INVERSE, RECORD_HEADER_BYTES, REVISION_BYTES, TOMBSTONE, escape, revision_of, unescape
from oarlock.kv.metadata import REVISIONS
from oarlock.kv.reads.usage import VersionSize
from oarlock.kv.versions import CHANGES, VERSIONS
from oarlock.machine import Trees, interruption
from oarlock.machine.checksums import damaged

STEP_VERSIONS: Final = 64
_BYTES_PER_VERSION: Final = 16 << 10  # Copying this much of a record takes as long as handling a small version.
_KEY_BYTES_PER_VERSION: Final = 512  # So does decoding this much of a key.


def read_sizes(trees: Trees, prefix: bytes, start: bytes) -> tuple[list[VersionSize], bytes | None]:
    """Returns some versions of the keys with `prefix`, and the `start` of the next call, or None at the end.

    `start` is empty in the first call. The store may change in any way between two calls.
    """
    sizes: list[VersionSize] = []
    work, changes = 0, trees.named[REVISIONS]
    with VERSIONS.cursor(trees) as cursor:
        tree_key, meta = VERSIONS.seek(trees, cursor, start or escape(prefix))
        while tree_key and (key := unescape(tree_key[:-REVISION_BYTES])).startswith(prefix):
            if work >= STEP_VERSIONS:
                # The next call does not start at `tree_key`, because that key may have a newer version by then.
                return sizes, start + b"\0"
            interruption.current.check()
            size, is_deletion = len(key), bool(meta[0] & TOMBSTONE)
            if not is_deletion:
                position = tree_key[-REVISION_BYTES:].translate(INVERSE)
                if (data := trees.txn.get(position, None, changes)) is None:
                    raise damaged(REVISIONS, position, "is missing")
                size = CHANGES.content_size(trees, position, data) - RECORD_HEADER_BYTES
                work += len(data) // _BYTES_PER_VERSION
            sizes.append((key, revision_of(tree_key), size, is_deletion))
            work, start = work + 1 + len(key) // _KEY_BYTES_PER_VERSION, tree_key
            tree_key, meta = VERSIONS.next(trees, cursor, tree_key)
    return sizes, None
