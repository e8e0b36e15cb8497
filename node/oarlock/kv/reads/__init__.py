"""Reads keys, history and statistics from the key-value store.

Start with `get` and `range_page`, which read at a revision, and `changes`, which supplies the events of watches. The
caller provides the open transaction, and is responsible for linearizability.

Invariants:
* A read handles one page or one step, so a caller can spread a large read over several event loop iterations. See
  safety rule 25 (short read transactions).
* Only `count_keys` writes to the store. It maintains a count that is not part of the state hash.
"""
