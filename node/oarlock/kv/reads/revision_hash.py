"""Computes a hash of the store's content at a past revision, in steps that each do bounded work.

The hash is the sum of the digests of all versions that were current at the revision. It equals the value that
`StoreMetadata.digest` had at that revision, so it does not depend on compaction or on whether compacted versions have
been deleted yet.
"""

from oarlock.kv.encoding import AFTER_KEY, META, REVISION_BYTES, end_of
from oarlock.kv.metadata import KEYS, read_metadata
from oarlock.kv.reads.query import PAGE_STEPS, check_revision
from oarlock.kv.versions import VERSIONS
from oarlock.machine import Trees, interruption

_HASH_MODULUS = 1 << 32


class RevisionHasher:
    """Hashes the store at one revision.

    Call `step` until it returns True. `value` then holds the lowest 32 bits of the hash.
    """

    def __init__(self, revision: int) -> None:
        self.revision = revision
        self.value = 0
        self._next = b""  # The keys before this position in the `keys` tree have been added to `value`.

    def step(self, trees: Trees) -> bool:
        """Hashes up to PAGE_STEPS more keys, and returns True when done. Raises Compacted or FutureRevision."""
        check_revision(trees, self.revision)
        metadata = read_metadata(trees)
        if metadata.revision == self.revision:
            self.value = int.from_bytes(metadata.digest, "big") % _HASH_MODULUS
            return True
        at_revision = end_of(self.revision)
        with trees.txn.cursor(trees.named[KEYS]) as cursor:
            for _ in range(PAGE_STEPS):
                tree_key, meta = VERSIONS.find(trees, cursor, self._next)
                if not tree_key:
                    return True
                escaped = tree_key[:-REVISION_BYTES]
                if tree_key < escaped + at_revision:
                    tree_key, meta = VERSIONS.find(trees, cursor, escaped + at_revision)
                if tree_key.startswith(escaped):
                    *_, digest = META.unpack_from(meta)  # The digest of a tombstone is zero.
                    self.value = (self.value + int.from_bytes(digest, "big")) % _HASH_MODULUS
                self._next = escaped + AFTER_KEY
                interruption.current.check()
        return False
