"""Handles the LMDB state file below the level of records: its memory map, its meta pages, read-ahead and copies.

`map_bytes` chooses the size of the map. `capture` and `restored_pages` let a member roll the file back to a saved meta
page, as safety rule 46 (checkpoints) requires. The live state has no read-ahead, because it may be larger than memory.
`write_compact_copy` therefore copies a large file in a child process, which has its own map.
"""
